"""Reads which nodes are excluded from a config. `statemachine.jobs.selfplay_exclusions` excludes them."""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.feature_levels import EXCLUSIONS_FROM_ALL_JOBS
from statemachine.schema.artifacts import EXCLUDED_SEQ, Artifact
from statemachine.schema.peers import PeerStatus
from statemachine.schema.selfplay_nodes import NodeStanding, SelfplayVerdict, selfplay_node_key
from statemachine.schema.work import Work
from statemachine.state import State


def list_exclusions(state: State) -> list[SelfplayVerdict]:
    return [row for row in state.selfplay_verdicts.values() if row.standing is NodeStanding.EXCLUDED]


def find_excluded_nodes(state: State, config: str) -> dict[str, SelfplayVerdict]:
    """Return the nodes that get no job of a config. A config and its branches play the same game, and share them."""
    root_config = state.index.root_config
    return {row.node: row for row in list_exclusions(state) if root_config(row.config) == root_config(config)}


def is_job_refused(state: State, work_type: str, config: str, node: str) -> bool:
    """Return whether the state machine refuses to give this work to a node, because the node is excluded."""
    if not state.selfplay_verdicts:
        return False
    if state.cluster.supports(EXCLUSIONS_FROM_ALL_JOBS):
        return node in find_excluded_nodes(state, config)
    return find_exclusion(state, work_type, config, node) is not None


def find_exclusion(state: State, work_type: str, config: str, node: str) -> SelfplayVerdict | None:
    """Return the verdict that keeps the games of such a job out of training, if any."""
    row = state.selfplay_verdicts.get(selfplay_node_key(config, node)) if work_type == "selfplay" else None
    return row if row is not None and row.standing is NodeStanding.EXCLUDED else None


def describe_void_reason(verdict: SelfplayVerdict) -> str:
    return f"the node is excluded from {verdict.config}"


def is_node_in_service(state: State, node: str) -> bool:
    """Return whether a node or an external worker would get self-play unless it is excluded."""
    peer = state.peers.get(node)
    if peer is None:
        return node in state.latest_claims
    return peer.status is not PeerStatus.DEAD and not peer.left and not peer.draining


def iter_files_of_verdict(state: State, verdict: SelfplayVerdict) -> Iterator[Artifact]:
    """Yield the game files to which a verdict applies, newest first."""
    for _, digest, *_ in reversed(state.index.games.get(verdict.config, ())):
        file = state.artifacts[digest]
        if file.created_at_ms <= verdict.after_ms:
            return
        if file.node == verdict.node:
            yield file


def count_games_excluded_since_queueing(state: State, training: Work) -> int:
    """Return the games that the `games_seen` of a training item includes, but its config's total no longer does."""
    config = training.spec.config
    if all(verdict.config != config for verdict in state.selfplay_verdicts.values()):
        return 0
    # The verdicts cannot identify the files, because a readmission or a second exclusion replaces a node's verdict.
    files = (state.artifacts[digest] for _, digest, *_ in state.index.games.get(config, ()))
    return sum(
        file.counts.get("games", 0) for file in files if file.seq < training.seq <= file.counts.get(EXCLUDED_SEQ, 0)
    )
