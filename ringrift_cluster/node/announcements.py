"""Tells the person at a node's terminal about promotions, failures and changes of the cluster."""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from functools import partial

from ringrift_cluster.operations.cluster.event_sentences import add_sentence
from ringrift_cluster.protocol.events import ANNOUNCED_KINDS, SENTENCE_FIELD
from statemachine import queries
from statemachine.replica import Replica, ReplicaError
from statemachine.state import State

log = logging.getLogger("ringrift.node")

INTERVAL_S = 0.5
MAX_EVENTS_PER_READ = 2_000


def list_announcements(after_seq: int | None, state: State) -> tuple[int, list[str]]:
    """Return the last event that was examined, and the sentences of the notable events after `after_seq`."""
    if after_seq is None or after_seq > state.cluster.event_seq:
        return state.cluster.event_seq, []
    events = queries.events_after(state, after_seq, MAX_EVENTS_PER_READ)
    notable_events = (add_sentence(state, event) for event in events if event.kind in ANNOUNCED_KINDS)
    return events[-1].seq if events else after_seq, [event.detail[SENTENCE_FIELD] for event in notable_events]


async def announce_events(replica: Replica) -> None:
    """Log the notable events that occur after the replica has caught up, until cancelled."""
    last_seq = None
    while True:
        if replica.status().ready:
            with suppress(ReplicaError):
                last_seq, sentences = (await replica.read(partial(list_announcements, last_seq))).value
                for sentence in sentences:
                    log.info("event=announcement text=%s", sentence)
        await asyncio.sleep(INTERVAL_S)
