"""Audits: have another node repeat a few evaluations, so that a machine that computes wrongly is found.

A repetition has the seed and the inputs of the first one. Its match counts nowhere; `statemachine.alarms.deviations`
compares the two.
"""

from __future__ import annotations

import hashlib
from itertools import islice
from zlib import crc32

from msgspec.structs import replace

from executors.jobs.templates import seed_of
from statemachine.commands import Command
from statemachine.commands.work import AddWork
from statemachine.indexes.matches import AUDIT
from statemachine.jobs.lifecycle import AUDITED
from statemachine.schema.matches import Match
from statemachine.schema.peers import SSH
from statemachine.state import State
from statemachine.work.availability import REACHABLE

#: the latest matches that are looked at
LATEST = 500
#: an audit waits no longer than this
TTL_MS = 86_400_000
#: nodes that an item can name
MAX_PEERS = 64


def repeat_evaluations(state: State) -> list[Command]:
    """Queue the repetition of some of the latest evaluations."""
    if state.cluster.feature_level < 2:
        return []
    latest = islice(reversed(state.matches.values()), LATEST)
    return [command for match in latest if (command := _repetition(state, match)) is not None]


def _repetition(state: State, match: Match) -> AddWork | None:
    config = state.config(match.config)
    if config is None or crc32(match.match.encode()) % 1000 >= config.gate.audit_permille:
        return None
    job = state.jobs.get(match.match.rpartition("@")[0])
    first = state.work.get(job.work) if job is not None else None
    name = AUDIT + hashlib.sha256(match.match.encode()).hexdigest()[:24]
    if first is None or match.voided or name in state.work or match.match in state.index.audits:
        return None
    spec, needs = first.spec, state.needs_of(first.spec)
    others = [
        peer.peer
        for peer in state.peers.values()
        if peer.status in REACHABLE and peer.peer != match.peer and peer.role != SSH
    ]
    others = [peer for peer in others if not needs.peers or peer in needs.peers][:MAX_PEERS]
    if not spec.template or not others:
        return None
    return AddWork(
        work=name,
        work_type="audit",
        config=spec.config,
        priority=spec.priority,
        template=spec.template,
        params={"seed": str(seed_of(spec.work)), **spec.params, AUDITED: match.match},
        inputs=spec.inputs,
        needs=replace(needs, peers=tuple(others)),
        max_attempts=1,
        ttl_ms=TTL_MS,
    )
