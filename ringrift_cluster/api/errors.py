"""Exceptions that leave a route, as problem documents, and the headers that every answer has."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

import msgspec
from fastapi import Response

from executors.storage.disk_errors import trouble_behind
from ringrift_cluster.protocol.problems import (
    MEDIA_TYPE,
    TABLE,
    LeaderHint,
    Problem,
    as_problem,
    problem_document,
    problem_headers,
)
from statemachine.errors import Code, Refused, Rejected
from statemachine.replica import ReplicaError

if TYPE_CHECKING:
    from ringrift_cluster.api.call import Call
    from ringrift_cluster.api.context import Services

Header = tuple[bytes, bytes]


def problem_of(error: Exception, call: Call) -> Problem:
    """What a route raised, as a problem of the table; `unexpected` is a mistake of this node."""
    if isinstance(error, Problem | Refused | ReplicaError):
        return as_problem(error)
    if isinstance(error, OSError) and (trouble := trouble_behind(error, call.services.files.blobs.root)) is not None:
        return Problem("no_room" if trouble.is_full else "not_ready", f"on this node {trouble}")
    # The client learns only where to look.
    asked = f"{call.scope['method']} {call.scope['path']}"
    return Problem("unexpected", f"{asked} failed with {type(error).__name__}; the node's log says more")


def rejection_problem(rejected: Rejected) -> Problem:
    """A refusal of the state machine; a code of a newer release than this one counts as a conflict."""
    return Problem(rejected.code if rejected.code in TABLE else Code.CONFLICT, rejected.detail)


def added_headers(call: Call, given: Iterable[Header]) -> list[Header]:
    """What every answer says besides: where in the log it stands, and who leads."""
    headers = [(b"connection", b"close")] if call.closes else []
    if b"ringrift-index" in dict(given):
        return headers  # the feed says itself where it stands
    status = call.services.replica.status()
    headers.append((b"ringrift-index", b"%d" % (status.applied if call.index is None else call.index)))
    if status.leader_id:
        headers.append((b"ringrift-leader", status.leader_id.encode("latin-1", "replace")))
    return headers


def problem_response(problem: Problem, services: Services, instance: str) -> Response:
    """A problem as the answer to a request; `instance` is the request's path."""
    leader = services.replica.status().leader_id
    hint = LeaderHint(leader, services.leader_address()) if leader else None
    body = msgspec.json.encode(problem_document(problem, instance, hint))
    return Response(body, TABLE[problem.code].status, headers=problem_headers(problem), media_type=MEDIA_TYPE)
