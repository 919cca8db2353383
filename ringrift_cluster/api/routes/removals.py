"""Route that lets an operator remove artifacts."""

from __future__ import annotations

from bisect import bisect_left

from executors.game_records.conversion import SHARD_SUFFIX
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command, commit_deduplicated
from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.removals import FileRemoval
from statemachine.commands.artifacts import MAX_REMOVED_FILES, RemoveArtifacts
from statemachine.errors import Code
from statemachine.replica import Consistency
from statemachine.schema.artifacts import Artifact
from statemachine.state import State

router = Router("artifacts")

#: Minimum length of a digest prefix. With a shorter prefix, a typo could match the wrong artifact.
MIN_DIGITS = 8


@router.post("/artifacts/remove", dependencies=[ADMIN])
async def remove_artifacts(call: RequestContext, body: FileRemoval) -> Outcome:
    """Remove artifacts from the cluster and delete their copies.

    Pipeline training jobs that read a removed artifact are cancelled and requeued without it. The request is rejected
    if any of the artifacts is needed for another purpose. The result lists the digests in `removed` and the affected
    work items in `cancelled`.
    """
    if bool(body.files) == bool(body.node_id) or (body.max_age_seconds and not body.node_id):
        raise Problem(Code.INVALID, "invalid selection: expected either `files`, or `node_id` with an optional age")
    view = View(consistency=Consistency.LINEARIZABLE)
    if body.node_id:
        digests = await read_state(call, lambda state: _list_digests_of_node(state, body), view)
    else:
        artifacts = await read_state(call, lambda state: _list_removal_candidates(state, body), view)
        digests = tuple(dict.fromkeys(_resolve_digests(artifacts, body)))
    reason = body.reason or "removed by an operator"
    # The name of a large import stands for more files than one command holds.
    *earlier_commands, last_command = (
        RemoveArtifacts(reason, digests[start : start + MAX_REMOVED_FILES])
        for start in range(0, len(digests), MAX_REMOVED_FILES)
    )
    outcomes = [await commit_command(call, command) for command in earlier_commands]
    outcomes.append(await commit_deduplicated(call, last_command, body.request_id))
    lists = {name: [value for outcome in outcomes for value in outcome.result[name]] for name in outcomes[0].result}
    return Outcome(lists, outcomes[-1].index)


def _list_removal_candidates(state: State, body: FileRemoval) -> list[Artifact]:
    return [
        artifact
        for artifact in state.artifacts.values()
        if body.kind in ("", artifact.kind) and body.config in ("", artifact.config)
    ]


def _list_digests_of_node(state: State, body: FileRemoval) -> tuple[str, ...]:
    since_ms = state.clock.find_earliest_time_ms(round(body.max_age_seconds * 1000)) if body.max_age_seconds else 0
    files = _list_removal_candidates(state, body)
    digests = tuple(file.digest for file in files if file.node == body.node_id and file.created_at_ms >= since_ms)
    if not digests:
        scope = f" of {body.config}" if body.config else ""
        age = f" in the last {body.max_age_seconds:g} s" if body.max_age_seconds else ""
        raise Problem(
            Code.NOT_FOUND,
            f"no stored game file{scope} was played on {body.node_id!r}{age}; `ringrift-node games list` shows the "
            "node of each file",
        )
    return digests


def _resolve_digests(artifacts: list[Artifact], body: FileRemoval) -> tuple[str, ...]:
    """Resolve each file name or digest prefix in the request to exactly one digest."""
    sorted_digests = sorted(artifact.digest for artifact in artifacts)
    imported: dict[str, list[str]] = {}
    # One import of game records stores many files under one name.
    queued_digests = {artifact.digest for artifact in artifacts if artifact.awaits_training is not None}
    for artifact in artifacts:
        if artifact.name and not artifact.job:
            imported.setdefault(artifact.name, []).append(artifact.digest)
    digests = []
    for name in body.files:
        prefix = name.lower()
        first = bisect_left(sorted_digests, prefix)
        by_digest = [digest for digest in sorted_digests[first : first + 2] if digest.startswith(prefix)]
        converted = [digest for digest in imported.get(f"{name}{SHARD_SUFFIX}", ()) if digest in queued_digests]
        matches = imported.get(name) or converted or (by_digest if len(prefix) >= MIN_DIGITS else [])
        if not matches:
            scope = f"{body.kind} file".strip() + (f" of {body.config}" if body.config else "")
            raise Problem(
                Code.NOT_FOUND,
                f"no {scope} matches {name!r}; specify at least {MIN_DIGITS} digits of a digest from "
                "`ringrift-node artifacts list`, or the name of a file that was added with `games add`",
            )
        if len(matches) > 1 and (matches is by_digest or not queued_digests.issuperset(matches)):
            raise Problem(Code.INVALID, f"{name!r} matches both {matches[0]} and {matches[1]}; specify the full digest")
        digests += matches
    return tuple(digests)
