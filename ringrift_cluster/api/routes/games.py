"""Routes for game files and their statistics, the positions of a game, and playing against a model."""

from __future__ import annotations

from urllib.parse import urlencode

from fastapi import Response
from msgspec.structs import replace

from executors.agent.interactive.play import TooManyPlayRequests
from executors.agent.interactive.show import GameDisplayError, TooManyGameViewRequestsError
from executors.engines import positions
from executors.engines.protocol import BadMove, EngineResponseError
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.forward import (
    ForwardedRequest,
    forward_request,
    to_streaming_response,
)
from ringrift_cluster.api.openapi import declare_error_codes
from ringrift_cluster.api.reads import read_state, read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.operations.artifacts.game_statistics import (
    list_spans,
)
from ringrift_cluster.operations.artifacts.games import (
    find_model_and_nodes,
    list_game_files,
    name_players,
    rank_nodes_to_read_game_file,
)
from ringrift_cluster.operations.artifacts.listings import validate_digest
from ringrift_cluster.operations.lookups import resolve_config_filter
from ringrift_cluster.protocol.game_statistics import SelfplayStatistics, SelfplayStatisticsQuery
from ringrift_cluster.protocol.games import GameQuery, Played, Playing, ShownGame
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.wire import encode_request
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from statemachine.errors import Code
from statemachine.schema.models import Model

router = Router("games")
router.add_reads({"/games": list_game_files})

#: Time that a request waits for the game process. It is shorter than a voter's timeout for forwarded requests.
WAIT_S = 6.0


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
        call, lambda state: rank_nodes_to_read_game_file(state, validate_digest(digest), own_node_id), query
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
        names = await read_state(call, lambda state: name_players(state, digest, first.players))
        game_positions = (replace(first, players=names), *game_positions[1:])
    game = ShownGame(digest, query.number, positions.describe_game_result(game_positions[-1]), game_positions)
    return replace(game, positions=positions.keep_last_positions(game_positions, query.last)) if query.last else game


@router.write
async def play_model_move(call: RequestContext, body: Playing) -> Played | Response:
    own_node_id = call.services.replica.status().node_id
    model, nodes = await read_state(call, lambda state: find_model_and_nodes(state, body))
    if RELAYED_CALLER in call.scope or nodes == [own_node_id]:
        return await _compute_move_on_this_node(call, model, body)
    request = ForwardedRequest("POST", body.route.path, body=encode_request(replace(body, model=model.digest)))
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


@router.get("/metrics/selfplay", tags=["configs"], dependencies=[READ])
async def get_selfplay_statistics(call: RequestContext, query: SelfplayStatisticsQuery) -> SelfplayStatistics:
    """Get the game length, the draws and the score of each seat in self-play.

    A config has at most 100 spans, which cover its whole run. It has none if its self-play program reports no
    statistics.
    """
    rows = await read_state_per_key(call, lambda state: resolve_config_filter(state, query.config), list_spans, query)
    return SelfplayStatistics(dict(rows))
