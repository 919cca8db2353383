"""Streams events, and resumes an interrupted stream after the last event received."""

from __future__ import annotations

from collections.abc import Mapping

from ringrift_cluster.client.operations.operation import PAUSE_S, JsonLinesDecoder
from ringrift_cluster.client.session import EmitValueStep, Next, Session, StreamFlow, Wait
from ringrift_cluster.protocol.events import BOOKMARK_KIND, BOOKMARKS_HEADER, SENTENCES_HEADER, EventQuery
from statemachine.schema.cluster import Event


def stream_events(session: Session, query: EventQuery, *, sentences: bool = False) -> StreamFlow[Event]:
    seq = query.since
    params: Mapping[str, str] = {
        "kinds": query.kinds,
        "type": query.type,
        "config": query.config,
        "key": query.key,
        "last": str(query.last or ""),
        "max_age_seconds": str(query.max_age_seconds or ""),
        "follow": "true" if query.follow else "",
    }
    headers = {BOOKMARKS_HEADER: "true"} | ({SENTENCES_HEADER: "true"} if sentences else {})
    while True:
        given_params = {name: value for name, value in {**params, "since": str(seq)}.items() if value}
        yield from session.open("/events", given_params, headers=headers)
        lines = JsonLinesDecoder[Event](Event, "an event")
        while isinstance(chunk := (yield Next()), bytes):
            for event in lines.decode_chunk(chunk):
                seq = event.seq
                if event.kind != BOOKMARK_KIND:
                    yield EmitValueStep(event)
        if not query.follow and chunk is None:
            return
        yield Wait(PAUSE_S)
