"""Removal of files by an operator."""

from __future__ import annotations

from bisect import bisect_left

from fastapi import APIRouter

from ringrift_cluster.api.dependencies import ADMIN, Body, CurrentCall
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit_once
from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.removals import FileRemoval
from statemachine.commands.artifacts import RemoveArtifacts
from statemachine.errors import Code
from statemachine.replica import Consistency
from statemachine.schema.artifacts import Artifact
from statemachine.state import State

router = APIRouter(tags=["artifacts"], route_class=ApiRoute)

#: A shorter prefix could match a file by a typing error.
MIN_DIGITS = 8


@router.post("/artifacts/remove", dependencies=[ADMIN])
async def remove(call: CurrentCall, body: Body[FileRemoval]) -> Outcome:
    """Remove files from the cluster; their holders then delete them.

    Trainings of the loop that read one of the files are cancelled and queued again without it. The request is refused
    if any file is needed otherwise. The result has the digests in `removed` and the work items in `cancelled`.
    """
    view = View(consistency=Consistency.LINEARIZABLE)
    rows = await read_state(call, lambda state: _candidates(state, body), view)
    command = RemoveArtifacts(body.reason or "removed by an operator", _digests(rows, body))
    return await commit_once(call, command, body.request_id)


def _candidates(state: State, body: FileRemoval) -> list[Artifact]:
    return [row for row in state.artifacts.values() if body.kind in ("", row.kind) and body.config in ("", row.config)]


def _digests(rows: list[Artifact], body: FileRemoval) -> tuple[str, ...]:
    """Resolve each name in the request to exactly one file."""
    known = sorted(row.digest for row in rows)
    imported: dict[str, list[str]] = {}
    for row in rows:
        if row.name and not row.job:
            imported.setdefault(row.name, []).append(row.digest)
    digests = []
    for name in body.files:
        prefix = name.lower()
        first = bisect_left(known, prefix)
        by_digest = [digest for digest in known[first : first + 2] if digest.startswith(prefix)]
        matches = imported.get(name) or (by_digest if len(prefix) >= MIN_DIGITS else [])
        if not matches:
            scope = f"{body.kind} file".strip() + (f" of {body.config}" if body.config else "")
            raise Problem(
                Code.NOT_FOUND,
                f"no {scope} matches {name!r}; give at least {MIN_DIGITS} digits of a digest from "
                "`ringrift-node artifacts list`, or the name of a file that was added with `games add`",
            )
        if len(matches) > 1:
            raise Problem(Code.INVALID, f"{name!r} matches both {matches[0]} and {matches[1]}; give the whole digest")
        digests += matches
    return tuple(digests)
