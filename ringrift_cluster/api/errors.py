"""Converts the exceptions of routes to problem documents, and builds the headers that every response has."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

import msgspec
from fastapi import Response

from executors.storage.disk_errors import find_underlying_disk_error
from ringrift_cluster.protocol.problems import (
    ERROR_KINDS,
    MEDIA_TYPE,
    LeaderHint,
    Problem,
    build_problem_document,
    build_problem_headers,
    convert_error_to_problem,
)
from ringrift_cluster.protocol.wire import STALE_HEADER
from statemachine.errors import Code, Refused, Rejected
from statemachine.replica import ReplicaError

if TYPE_CHECKING:
    from ringrift_cluster.api.call import RequestContext
    from ringrift_cluster.api.context import Services

Header = tuple[bytes, bytes]


def exception_to_problem(error: Exception, call: RequestContext) -> Problem:
    """Convert an exception from a route to a Problem. The code `unexpected` indicates a bug in this node."""
    if isinstance(error, Problem | Refused | ReplicaError):
        return convert_error_to_problem(error)
    if (
        isinstance(error, OSError)
        and (disk_error := find_underlying_disk_error(error, call.services.files.blobs.root)) is not None
    ):
        return Problem("no_room" if disk_error.is_full else "not_ready", f"on this node {disk_error}")
    # Do not reveal the exception's details to the client.
    request_line = f"{call.scope['method']} {call.scope['path']}"
    return Problem("unexpected", f"{request_line} failed with {type(error).__name__}; see the node log for details")


def rejection_to_problem(rejected: Rejected) -> Problem:
    """Convert a state machine rejection to a Problem. An unknown code from a newer release becomes a conflict."""
    return Problem(rejected.code if rejected.code in ERROR_KINDS else Code.CONFLICT, rejected.detail)


def build_cluster_response_headers(call: RequestContext, given: Iterable[Header]) -> list[Header]:
    """Return the headers to add to a response: the applied Raft log index and the current leader."""
    headers = [(b"connection", b"close")] if call.close_connection else []
    if call.may_be_stale:
        headers.append((STALE_HEADER.encode(), b"true"))
    if b"ringrift-index" in dict(given):
        return headers  # The replication stream sets its own index header.
    status = call.services.replica.status()
    headers.append((b"ringrift-index", b"%d" % (status.applied if call.index is None else call.index)))
    if status.leader_id:
        headers.append((b"ringrift-leader", status.leader_id.encode("latin-1", "replace")))
    return headers


def build_problem_response(problem: Problem, services: Services, instance: str) -> Response:
    """Return the HTTP response for a Problem. `instance` is the path of the request."""
    leader = services.replica.status().leader_id
    hint = LeaderHint(leader, services.get_leader_http_address()) if leader else None
    body = msgspec.json.encode(build_problem_document(problem, instance, hint))
    return Response(
        body, ERROR_KINDS[problem.code].status, headers=build_problem_headers(problem), media_type=MEDIA_TYPE
    )
