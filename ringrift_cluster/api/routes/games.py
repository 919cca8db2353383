"""Routes that list stored game files, show the positions of a game, and let a user play against a model."""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from heapq import merge
from itertools import dropwhile, islice
from urllib.parse import urlencode

from fastapi import Response
from msgspec.structs import replace

from executors.agent.interactive.play import TooManyPlayRequests
from executors.agent.interactive.show import GameDisplayError, TooManyGameViewRequestsError
from executors.engines import positions
from executors.engines.protocol import BadMove, EngineResponseError
from executors.engines.version_players import extract_code_version_prefix
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ, SUBMIT
from ringrift_cluster.api.forward import (
    ForwardedRequest,
    forward_request,
    to_streaming_response,
)
from ringrift_cluster.api.openapi import declare_error_codes
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routes.artifacts import validate_digest
from ringrift_cluster.operations.evaluation.players import PlayerNameResolver, build_model_display_names, resolve_model
from ringrift_cluster.protocol.games import GameQuery, GamesFile, GamesFiles, GamesFilter, Played, Playing, ShownGame
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.wire import encode_request
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from statemachine.cluster.reliability import is_node_reliable
from statemachine.errors import Code
from statemachine.schema.artifacts import DEDUCTED_GAMES, DUPLICATE_GAMES, RECORDS
from statemachine.schema.models import Model
from statemachine.schema.peers import Peer
from statemachine.state import State

router = Router("games")

#: Time that a request waits for the game process. It is shorter than a voter's timeout for forwarded requests.
WAIT_S = 6.0
#: Maximum number of nodes to try for one request.
MAX_NODES_TRIED = 3


@router.get("/games", dependencies=[READ])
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


@router.get(
    "/games/{digest}",
    dependencies=[READ],
    responses=declare_error_codes("unreachable", "saturated", "busy", "not_shown"),
)
async def get_game_positions(call: RequestContext, digest: str, query: GameQuery) -> ShownGame | Response:
    """Get the positions of one game in a game file.

    The game is read on a node that stores the file or, if there is none, on a schedulable node. If reading takes more
    than a few seconds, the response is 503 `saturated`; retry the request to get the game.
    """
    own_node_id = call.services.replica.status().node_id
    nodes = await read_state(
        call, lambda state: _rank_nodes_to_read_game_file(state, validate_digest(digest), own_node_id), query
    )
    if RELAYED_CALLER not in call.scope:
        request = ForwardedRequest("GET", f"/games/{digest}", urlencode({"number": query.number, "last": query.last}))
        for node in nodes:
            if node == own_node_id:
                break
            try:
                return to_streaming_response(await forward_request(call, node, request))
            except Problem as problem:
                if problem.code != "unreachable":
                    raise
    read_game = call.services.files.read_game
    if read_game is None:
        raise Problem("unreachable", "cannot read the game: this node runs no jobs and no other suitable node responds")
    try:
        game_positions = await read_game(digest, query.number, WAIT_S)
    except TimeoutError:
        raise Problem("saturated", "the game is still being read; retry shortly") from None
    except TooManyGameViewRequestsError as error:
        raise Problem("busy", str(error)) from None
    except GameDisplayError as error:
        raise Problem("not_shown", f"game {query.number} cannot be shown: {error}") from None
    if game_positions[0].players:
        first = game_positions[0]
        names = await read_state(call, lambda state: _name_players(state, digest, first.players))
        game_positions = (replace(first, players=names), *game_positions[1:])
    game = ShownGame(digest, query.number, positions.describe_game_result(game_positions[-1]), game_positions)
    return replace(game, positions=positions.keep_last_positions(game_positions, query.last)) if query.last else game


def _name_players(state: State, digest: str, players: tuple[str, ...]) -> tuple[str, ...]:
    """Replace the stored names that a referee has copied into a game record by the names that tests show."""
    artifact = state.artifacts.get(digest)
    if artifact is None:
        return players
    known_players = [name for name in players if extract_code_version_prefix(name) or name[:64] in state.models]
    names = PlayerNameResolver(state, artifact.config).build_display_names(known_players)
    return tuple(names.get(name, name)[: positions.MAX_PLAYER_NAME_LENGTH] for name in players)


@router.post(
    "/games/play",
    dependencies=[SUBMIT],
    responses=declare_error_codes("unreachable", "saturated", "busy", "not_played", "bad_move", Code.INELIGIBLE),
)
async def play_model_move(call: RequestContext, body: Playing) -> Played | Response:
    """Get a model's reply to a human player's moves.

    The model runs on a schedulable node and bypasses the work queue. If the move takes more than a few seconds, the
    response is 503 `saturated`; retry the request to get the move.
    """
    own_node_id = call.services.replica.status().node_id

    def find_model_and_nodes(state: State) -> tuple[Model, list[str]]:
        model = state.models[resolve_model(state, body.model, body.config)]
        config = state.config(model.config)
        if config is not None and body.player > config.players:
            raise Problem(Code.INVALID, f"invalid player {body.player}: {model.config} has {config.players} players")
        return model, _rank_nodes_to_run_model(state, model)

    model, nodes = await read_state(call, find_model_and_nodes)
    if RELAYED_CALLER in call.scope or nodes == [own_node_id]:
        return await _compute_move_on_this_node(call, model, body)
    request = ForwardedRequest("POST", "/games/play", body=encode_request(replace(body, model=model.digest)))
    problem = Problem(Code.INELIGIBLE, "no schedulable node can run the model; run `ringrift-node nodes` to see why")
    for node in nodes:
        try:
            return (
                await _compute_move_on_this_node(call, model, body)
                if node == own_node_id
                else to_streaming_response(await forward_request(call, node, request))
            )
        except Problem as error:
            if error.code in ("saturated", "not_played", "bad_move", Code.INVALID):
                raise
            problem = error  # The node is unreachable or busy, or its release lacks this route.
    raise problem


async def _compute_move_on_this_node(call: RequestContext, model: Model, body: Playing) -> Played:
    """Compute the model's reply on this node. Raises Problem."""
    if call.services.files.play is None:
        raise Problem("unreachable", "cannot run the model: this node runs no jobs")
    try:
        turns = await call.services.files.play(model.digest, body.moves, body.player, WAIT_S)
    except TimeoutError:
        raise Problem("saturated", "the model is still computing its move; retry shortly") from None
    except TooManyPlayRequests as error:
        raise Problem("busy", str(error)) from None
    except BadMove as error:
        raise Problem("bad_move", str(error)) from None
    except EngineResponseError as error:
        raise Problem("not_played", f"cannot play against {model.config} g{model.generation}: {error}") from None
    result = "" if turns[-1].moves else positions.describe_game_result(turns[-1]) or "the game is over"
    moves = [*body.moves, *(turn.choice for turn in turns[:-1])]
    return Played(model.digest, model.config, f"g{model.generation}", moves, result, turns)


def _rank_nodes_to_run_model(state: State, model: Model) -> list[str]:
    """Return schedulable nodes that can run a model, preferring those that store its file.

    The order is deterministic, so every node forwards requests for a model to the same nodes.
    """
    artifact = state.artifacts.get(model.digest)
    if artifact is None:
        raise Problem(Code.CONFLICT, f"the model file of {model.config} g{model.generation} is no longer stored")
    candidates = [peer for peer in state.peers.values() if is_node_reliable(peer) and _is_node_schedulable(peer)]

    def node_sort_key(peer: Peer) -> tuple[bool, int]:
        return peer.peer not in artifact.holders, zlib.crc32(f"{peer.peer} {model.digest}".encode())

    return [peer.peer for peer in sorted(candidates, key=node_sort_key) if state.host(peer.peer) is None][
        :MAX_NODES_TRIED
    ]


def _is_node_schedulable(peer: Peer) -> bool:
    return peer.facts.cpu_slots > 0 and not peer.draining and not peer.facts.not_ready


def _rank_nodes_to_read_game_file(state: State, digest: str, own_node_id: str) -> list[str]:
    """Return nodes that can read a game file, best first: live nodes that store it, or else schedulable nodes."""
    artifact = state.artifacts.get(digest)
    if artifact is None or artifact.kind not in ("games", RECORDS):
        raise Problem(
            Code.NOT_FOUND, f"game file {digest} is unknown or was deleted; GET /games lists the stored files"
        )

    def node_sort_key(peer: Peer) -> tuple[bool, bool, str]:
        return not _is_node_schedulable(peer), peer.peer != own_node_id, peer.peer

    holders = [state.peers[name] for name in artifact.holders if name in state.peers]
    candidates = [peer for peer in holders if is_node_reliable(peer)]
    candidates = candidates or [
        peer for peer in state.peers.values() if is_node_reliable(peer) and _is_node_schedulable(peer)
    ]
    return [peer.peer for peer in sorted(candidates, key=node_sort_key) if state.host(peer.peer) is None][
        :MAX_NODES_TRIED
    ]
