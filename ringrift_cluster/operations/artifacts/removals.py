"""Selects the artifacts that an operator asks to remove."""

from __future__ import annotations

from bisect import bisect_left
from itertools import batched

from executors.game_records.conversion import SHARD_SUFFIX
from ringrift_cluster.operations.artifacts.listings import MIN_DIGITS
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.removals import FileRemoval
from statemachine.commands.artifacts import MAX_REMOVED_FILES, RemoveArtifacts
from statemachine.errors import Code
from statemachine.schema.artifacts import Artifact
from statemachine.state import State


def validate_selection(body: FileRemoval) -> None:
    if bool(body.files) == bool(body.node_id) or (body.max_age_seconds and not body.node_id):
        raise Problem(Code.INVALID, "invalid selection: expected either `files`, or `node_id` with an optional age")


def read_removal_candidates(state: State, body: FileRemoval) -> tuple[list[Artifact], int]:
    """Return the artifacts of the request's kind and config, and the time at which its maximum age begins."""
    since_ms = state.clock.find_earliest_time_ms(round(body.max_age_seconds * 1000)) if body.max_age_seconds else 0
    artifacts = state.artifacts.values()
    return [file for file in artifacts if body.kind in ("", file.kind) and body.config in ("", file.config)], since_ms


def plan_removal(artifacts: list[Artifact], since_ms: int, body: FileRemoval) -> list[RemoveArtifacts]:
    """Return the commands that remove the selected files. This sorts the candidates, so it runs outside the read."""
    digests = _list_digests_of_node(artifacts, since_ms, body) if body.node_id else _resolve_digests(artifacts, body)
    reason = body.reason or "removed by an operator"
    # The name of a large import stands for more files than one command holds.
    return [RemoveArtifacts(reason, batch) for batch in batched(digests, MAX_REMOVED_FILES, strict=False)]


def _list_digests_of_node(files: list[Artifact], since_ms: int, body: FileRemoval) -> tuple[str, ...]:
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
    return tuple(dict.fromkeys(digests))
