"""Routes that list or stream cluster events, and that dump the replicated state as JSON.

Events are not buffered for slow clients: a stream reads the next page only after it has sent the previous one. A client
that falls behind the retained events receives an `EventsLost` event with the range that it missed.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Annotated

import msgspec
from msgspec import Meta, Struct, structs
from starlette.responses import StreamingResponse

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.compression import CompressibleStream
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.dependencies import READ, STREAM
from ringrift_cluster.api.openapi import declare_response_media
from ringrift_cluster.api.reads import admit_local_read
from ringrift_cluster.api.router import Router
from ringrift_cluster.operations.cluster.event_pages import (
    PAGE,
    EventPage,
    add_sentences,
    read_event_page,
    read_first_event_page,
)
from ringrift_cluster.protocol.events import BOOKMARK_KIND, BOOKMARKS_HEADER, SENTENCES_HEADER, EventFilter, EventQuery
from ringrift_cluster.protocol.problems import Problem, StreamInterrupted
from statemachine.errors import Code
from statemachine.replica import ReadResult, ReplicaError, ReplicaStatus
from statemachine.schema.cluster import Event
from statemachine.schema.tables import TABLES, Row
from statemachine.state import State

dump_router = Router("state")

#: Number of records encoded in one chunk of a state dump.
DUMP_CHUNK_ROWS = 256
#: Maximum number of attempts to copy the state at the index for which the replica has published a digest.
MAX_COPY_ATTEMPTS = 50

Tables = dict[str, dict[str, Row]]


class StateDumpQuery(Struct, frozen=True, forbid_unknown_fields=True):
    table: Annotated[str, Meta(max_length=32, description="Name of the table to dump. Default: all tables.")] = ""


@dump_router.get(
    "/state/dump",
    dependencies=[READ, STREAM],
    responses=declare_response_media(
        {
            "application/json": "An object with `index`, `term`, `digest` and `tables`, which holds the records by "
            "table name and key. Nodes at the same index report the same digest."
        }
    ),
)
async def dump_state(call: RequestContext, query: StateDumpQuery) -> StreamingResponse:
    """Dump the cluster state, or one of its tables.

    The dump is consistent: the state is copied at a single Raft log index and then streamed without blocking new
    entries.
    """
    if query.table and query.table not in TABLES:
        raise Problem(Code.NOT_FOUND, f"unknown table {query.table!r}; the tables are {', '.join(TABLES)}")
    admit_local_read(call)
    index, tables, status = await _snapshot_state_tables(call.services, query.table)
    call.index = index
    return CompressibleStream(
        _stream_state_dump_as_json(index, tables, status, call.services.process.exposure), media_type="application/json"
    )


async def _snapshot_state_tables(services: Services, table: str) -> tuple[int, Tables, ReplicaStatus]:
    """Return the log index, a copy of the tables, and the replica status with the state digest at that index."""

    def copy_requested_tables(state: State) -> Tables:
        tables: Tables = {name: dict(rows) for name, rows in state.tables.items() if table in ("", name)}
        if "tokens" in tables:
            # Readers may see token permissions, but not the hashes, which could help to identify or forge a token.
            tables["tokens"] = {name: structs.replace(row, sha256="") for name, row in state.tokens.items()}
        return tables

    for _ in range(MAX_COPY_ATTEMPTS):
        read = await services.replica.read(copy_requested_tables)
        status = services.replica.status()
        if status.applied == read.index:
            return read.index, read.value, status
        # An entry was applied between copying the tables and reading the digest.
        await asyncio.sleep(0.002)
    raise Problem(
        "stale",
        f"the cluster state changed during each of {MAX_COPY_ATTEMPTS} attempts to copy it; retry, or use a "
        "less busy node",
    )


async def _stream_state_dump_as_json(
    index: int, tables: Tables, status: ReplicaStatus, exposure: str
) -> AsyncIterator[bytes]:
    header = {
        "cluster_id": status.cluster_id,
        "node_id": status.node_id,
        "index": index,
        "term": status.term,
        "digest": status.chain,
        "exposure": exposure,
    }
    yield msgspec.json.encode(header)[:-1] + b',"tables":{'
    for number, (name, rows) in enumerate(tables.items()):
        yield (b"," if number else b"") + msgspec.json.encode(name) + b":{"
        items = list(rows.items())
        for offset in range(0, len(items), DUMP_CHUNK_ROWS):
            part = msgspec.json.encode(dict(items[offset : offset + DUMP_CHUNK_ROWS]))[1:-1]
            yield (b"," if offset else b"") + part
        yield b"}"
    yield b"}}\n"


router = Router("events")

NDJSON = "application/x-ndjson"
SSE = "text/event-stream"
#: A list of fewer events is too small to be worth compressing.
MIN_COMPRESSED_EVENTS = 50
#: Interval between keepalive messages on a stream. A stream also checks for node shutdown at least once per second.
KEEPALIVE_S = 15.0
#: Minimum interval between polls for new events, which limits wakeups on a busy cluster.
MIN_POLL_INTERVAL_S = 0.05


def encode_ndjson(event: Event) -> bytes:
    return msgspec.json.encode(event) + b"\n"


def encode_sse(event: Event) -> bytes:
    return b"id: %d\nevent: %b\ndata: %b\n\n" % (event.seq, event.kind.encode(), msgspec.json.encode(event))


@router.get(
    "/events",
    dependencies=[READ, STREAM],
    responses=declare_response_media(
        {
            NDJSON: "One event per line, oldest first.",
            SSE: "Server-sent events, selected with `Accept: text/event-stream`. Resume with `Last-Event-ID`.",
        }
    ),
)
async def list_or_stream_events(call: RequestContext, query: EventQuery) -> StreamingResponse:
    """List or stream cluster events.

    By default, the response contains the retained events. With `wait` but not `follow`, the request blocks until there
    is at least one event.

    With `follow`, or as server-sent events, new events are streamed as they occur. To resume a stream, set `since` to
    the last `seq` received, or `index` to the last Raft log index received. Events that are no longer retained are
    reported as a single `EventsLost` event.

    A filtered stream can skip many events after the last one that it sent. With the header `Ringrift-Bookmarks: true`,
    a followed stream also contains entries of the kind `Bookmark`. Resume from their `seq`, so that skipped events are
    not reported as lost.

    With the header `Ringrift-Sentences: true`, the details of each event include `sentence`, which describes the event
    for a person, and `subject`, the readable name of its key. Their wording can change in any release.
    """
    services = call.services
    try:
        event_filter = EventFilter(query)
    except ValueError as error:
        raise Problem(Code.INVALID, str(error)) from error
    sse = SSE in call.header(b"accept")
    since = query.since
    last_event_id = call.header(b"last-event-id")
    if last_event_id:
        if not last_event_id.isdecimal() or len(last_event_id) > 18:
            raise Problem(Code.INVALID, f"invalid Last-Event-ID header {last_event_id[:40]!r}: expected a number")
        since = int(last_event_id)
    follow = query.follow or sse
    length_s = query.wait or (services.limits.stream_s if follow else 0.0)
    # Read the first page before sending the response headers, so that a failure can still return an error status.
    admit_local_read(call)
    first = await services.replica.read(
        lambda state: read_first_event_page(state, query, event_filter, since, services.read_clock())
    )
    has_sentences = call.header(SENTENCES_HEADER.encode()) == "true"
    bookmarks = follow and call.header(BOOKMARKS_HEADER.encode()) == "true"
    stream = stream_encoded_events(
        services,
        event_filter,
        query.limit,
        first,
        follow=follow,
        length_s=length_s,
        sse=sse,
        bookmarks=bookmarks,
        sentences=has_sentences,
    )
    headers = {"cache-control": "no-store", "x-accel-buffering": "no"}
    if not length_s and min(len(first.value.events), query.limit) >= MIN_COMPRESSED_EVENTS:
        return CompressibleStream(stream, media_type=NDJSON, headers=headers)
    return StreamingResponse(stream, media_type=SSE if sse else NDJSON, headers=headers)


async def stream_encoded_events(
    services: Services,
    choice: EventFilter,
    left: int,
    read: ReadResult[EventPage],
    *,
    follow: bool,
    length_s: float,
    sse: bool,
    bookmarks: bool,
    sentences: bool = False,
) -> AsyncIterator[bytes]:
    """Yield up to `left` encoded events, one page at a time, starting with the page in `read`.

    Raises StreamInterrupted if the replica fails during a listing, whose normal end would mean that it is complete.
    """
    encode = encode_sse if sse else encode_ndjson
    replica = services.replica
    now = last_sent_s = services.monotonic_s()
    deadline = now + length_s
    last_sent_seq: int | None = None
    while True:
        event_page = read.value
        selected_events = list(islice(filter(choice, event_page.events), left))
        left -= len(selected_events)
        if event_page.lost is not None:
            selected_events.insert(0, event_page.lost)
        if selected_events:
            last_sent_seq = selected_events[-1].seq
        if selected_events and sentences:
            with suppress(ReplicaError):  # The events are still correct without their sentences.
                selected_events = (await replica.read(partial(add_sentences, selected_events))).value
        # If the limit was reached, the rest of the page has not been examined.
        if bookmarks and left > 0 and event_page.seq != last_sent_seq:
            last_sent_seq = event_page.seq
            selected_events.append(Event(event_page.seq, 0, 0, BOOKMARK_KIND, "events"))
        if selected_events:
            last_sent_s = now
            yield b"".join(map(encode, selected_events))
        if left <= 0:
            return
        # A client takes the end of a plain listing as proof that it is complete, so only a waiting stream ends early.
        if length_s and services.process.closing():
            return
        if len(event_page.events) < PAGE:
            if now >= deadline or (selected_events and not follow):
                return
            if now - last_sent_s >= KEEPALIVE_S:
                last_sent_s = now
                yield b": alive\n\n" if sse else b"\n"
            await asyncio.sleep(MIN_POLL_INTERVAL_S)
            await replica.wait_for(read.index + 1, min(1.0, max(deadline - now, MIN_POLL_INTERVAL_S)))
        try:
            read = await replica.read(partial(read_event_page, since=event_page.seq))
        except ReplicaError as error:
            # The response headers are already sent, so the status cannot report the error. The client can resume on
            # another node from its last `seq`.
            if not follow:
                raise StreamInterrupted(str(error)) from error
            if sse:
                yield b": %b\n\n" % str(error).encode()
            return
        now = services.monotonic_s()
