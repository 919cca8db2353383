"""Reads the retained events in pages, and reports the events that a reader has missed."""

from __future__ import annotations

from itertools import islice

from msgspec import Struct

from ringrift_cluster.operations.cluster.event_sentences import add_sentence
from ringrift_cluster.operations.lookups import resolve_config_filter
from ringrift_cluster.protocol.events import EventFilter, EventQuery
from statemachine import queries
from statemachine.clock import ClusterClock
from statemachine.schema.cluster import Event
from statemachine.state import State

#: Maximum number of events read from the state at a time.
PAGE = 500


class EventPage(Struct, frozen=True):
    """A page of events, the sequence number to resume from, and an `EventsLost` event if events were missed."""

    events: list[Event]
    seq: int
    lost: Event | None = None


def read_event_page(state: State, since: int, *, from_first: bool = False) -> EventPage:
    """Return the next page of retained events after sequence number `since`.

    Sequence numbers are consecutive, so a gap before the first event means that events were lost. If `since` is 0, the
    page starts at the oldest retained event, and a gap is reported only if `from_first` is set.
    """
    last_seq = state.cluster.event_seq
    if since < 0 or since > last_seq:
        return EventPage([], last_seq)
    page_events = queries.events_after(state, since, PAGE)
    first_seq = page_events[0].seq if page_events else last_seq + 1
    lost = None
    if (since or from_first) and first_seq > since + 1:
        gap = {"from": str(since + 1), "to": str(first_seq - 1)}
        lost = Event(
            first_seq - 1, page_events[0].index if page_events else 0, state.now_ms, "EventsLost", "events", gap
        )
    return EventPage(page_events, page_events[-1].seq if page_events else last_seq, lost)


def read_first_event_page(
    state: State, query: EventQuery, choice: EventFilter, since: int, clock: ClusterClock
) -> EventPage:
    """Return the first page of an event stream. Raises Problem if the config does not exist."""
    resolve_config_filter(state, query.config)
    if since:
        return read_event_page(state, since)
    if query.last:
        newest_first = filter(choice, queries.newest_events(state))
        first = next(islice(newest_first, query.last - 1, None), None)
        since = first.seq - 1 if first is not None else 0
    if query.max_age_seconds:
        begin_ms = clock.find_earliest_time_ms(round(query.max_age_seconds * 1000))
        older = (event.seq for event in queries.newest_events(state) if event.at_ms < begin_ms)
        since = max(since, next(older, 0))
    return read_event_page(state, since, from_first=query.max_age_seconds > 0)


def add_sentences(events: list[Event], state: State) -> list[Event]:
    return [add_sentence(state, event) for event in events]
