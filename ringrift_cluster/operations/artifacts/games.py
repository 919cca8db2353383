"""Lists game files, and selects the nodes that show a game or play against a user."""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from heapq import merge
from itertools import dropwhile, islice

from executors.engines import positions
from executors.engines.version_players import extract_code_version_prefix
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver, build_model_display_names, resolve_model
from ringrift_cluster.protocol.games import GamesFile, GamesFiles, GamesFilter, Playing
from ringrift_cluster.protocol.problems import Problem
from statemachine.cluster.reliability import is_node_reliable
from statemachine.errors import Code
from statemachine.schema.artifacts import DEDUCTED_GAMES, DUPLICATE_GAMES, RECORDS
from statemachine.schema.models import Model
from statemachine.schema.peers import Peer
from statemachine.state import State

#: Maximum number of nodes to try for one request.
MAX_NODES_TRIED = 3


def list_game_files(state: State, query: GamesFilter) -> GamesFiles:
    """List a config's stored game files, newest first."""
    kinds = (query.kind,) if query.kind else _choose_game_artifact_kinds(state, query.config)
    newest_first: Iterator[tuple[int, str]] = merge(
        *(reversed(state.index.artifacts.get((kind, query.config), ())) for kind in kinds), reverse=True
    )
    if query.after:
        if (last := state.artifacts.get(query.after)) is None:
            raise Problem(Code.EXPIRED, f"the cursor's file {query.after!r} is no longer stored; restart the listing")
        newest_first = dropwhile(lambda key: key[0] >= last.seq, newest_first)
    artifacts = [state.artifacts[digest] for _, digest in islice(newest_first, query.limit)]
    names = build_model_display_names(state, {artifact.parent for artifact in artifacts}, None)
    files = [
        GamesFile(
            artifact.digest,
            artifact.config,
            artifact.counts.get("games", 0),
            artifact.created_at_ms,
            names.get(artifact.parent, ""),
            artifact.name,
            artifact.kind,
            artifact.counts.get(DUPLICATE_GAMES, 0),
            artifact.counts.get(DEDUCTED_GAMES, 0),
            artifact.node,
            artifact.is_excluded,
            artifact.size_bytes,
        )
        for artifact in artifacts
    ]
    after = artifacts[-1].digest if len(artifacts) == query.limit else ""
    return GamesFiles(files, after, *_count_games_by_kind(state, query.config, kinds))


def _choose_game_artifact_kinds(state: State, key: str) -> tuple[str, ...]:
    """Return the artifact kinds that contain each of a config's games once."""
    config = state.config(key)
    has_records = config is not None and RECORDS in _list_output_kinds(state, config.selfplay.stage.template)
    return (RECORDS,) if has_records else ("games", RECORDS)


def _list_output_kinds(state: State, template_name: str) -> set[str]:
    template = state.template(template_name)
    return {rule.kind for rule in template.outputs} if template is not None else set()


def _count_games_by_kind(state: State, key: str, kinds: tuple[str, ...]) -> tuple[int, int]:
    """Return how many of a config's games were stored as one of `kinds`, and how many only as training data."""
    totals, config = state.totals.get(key), state.config(key)
    if totals is None:
        return 0, 0
    if "games" in kinds:
        games = totals.games
    else:
        games = 0 if "games" in _choose_game_artifact_kinds(state, key) else totals.played_game_count
    other_kind_games = totals.games - games
    # Both kinds of output are stored as records if an evaluation writes them.
    if (
        RECORDS in kinds
        and config is not None
        and {"games", RECORDS} & _list_output_kinds(state, config.gate.stage.template)
    ):
        games += totals.evaluation_games
    return games, other_kind_games


def name_players(state: State, digest: str, players: tuple[str, ...]) -> tuple[str, ...]:
    """Replace the stored names that a referee has copied into a game record by the names that tests show."""
    artifact = state.artifacts.get(digest)
    if artifact is None:
        return players
    known_players = [name for name in players if extract_code_version_prefix(name) or name[:64] in state.models]
    names = PlayerNameResolver(state, artifact.config).build_display_names(known_players)
    return tuple(names.get(name, name)[: positions.MAX_PLAYER_NAME_LENGTH] for name in players)


def find_model_and_nodes(state: State, request: Playing) -> tuple[Model, list[str]]:
    """Return the model, and schedulable nodes that can run it, preferring those that store its file.

    The order is deterministic, so every node forwards requests for a model to the same nodes.
    """
    model = state.models[resolve_model(state, request.model, request.config)]
    config = state.config(model.config)
    if config is not None and request.player > config.players:
        raise Problem(Code.INVALID, f"invalid player {request.player}: {model.config} has {config.players} players")
    artifact = state.artifacts.get(model.digest)
    if artifact is None:
        raise Problem(Code.CONFLICT, f"the model file of {model.config} g{model.generation} is no longer stored")
    nodes = _list_schedulable_nodes(state)
    nodes.sort(key=lambda peer: (peer.peer not in artifact.holders, zlib.crc32(f"{peer.peer} {model.digest}".encode())))
    return model, _select_first_agents(state, nodes)


def _list_schedulable_nodes(state: State) -> list[Peer]:
    return [peer for peer in state.peers.values() if is_node_reliable(peer) and _is_node_schedulable(peer)]


def _select_first_agents(state: State, nodes: list[Peer]) -> list[str]:
    """Return the nodes to try. An SSH host has no agent that could serve the request."""
    return [peer.peer for peer in nodes if state.host(peer.peer) is None][:MAX_NODES_TRIED]


def _is_node_schedulable(peer: Peer) -> bool:
    return peer.facts.cpu_slots > 0 and not peer.draining and not peer.facts.not_ready


def rank_nodes_to_read_game_file(state: State, digest: str, own_node_id: str) -> list[str]:
    """Return nodes that can read a game file, best first: live nodes that store it, or else schedulable nodes."""
    artifact = state.artifacts.get(digest)
    if artifact is None or artifact.kind not in ("games", RECORDS):
        raise Problem(
            Code.NOT_FOUND, f"game file {digest} is unknown or was deleted; GET /games lists the stored files"
        )
    holders = [state.peers[name] for name in artifact.holders if name in state.peers]
    nodes = list(filter(is_node_reliable, holders)) or _list_schedulable_nodes(state)
    nodes.sort(key=lambda peer: (not _is_node_schedulable(peer), peer.peer != own_node_id, peer.peer))
    return _select_first_agents(state, nodes)
