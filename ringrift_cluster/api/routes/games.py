"""Games: the files that are kept, the positions of one to look at, and models to play against."""

from __future__ import annotations

import zlib
from itertools import dropwhile, islice
from urllib.parse import urlencode

import msgspec
from fastapi import APIRouter, Response
from msgspec.structs import replace

from executors.agent.interactive.play import TooManyPlayed
from executors.agent.interactive.show import NotShown, TooMany
from executors.engines import positions
from executors.engines.protocol import BadMove, NoTurn
from ringrift_cluster.api.admission.players import named_model, short_names
from ringrift_cluster.api.call import Call
from ringrift_cluster.api.dependencies import READ, SUBMIT, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.forward import ForwardedRequest, as_response, forward_request
from ringrift_cluster.api.openapi import refuses
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.routes.artifacts import checked
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.protocol.games import GameQuery, GamesFile, GamesFiles, GamesFilter, Played, Playing, ShownGame
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from statemachine.errors import Code
from statemachine.schema.models import Model
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.state import State

router = APIRouter(tags=["games"], route_class=ApiRoute)

#: how long a request waits for a program; less than a voter waits for the answer of another node
WAIT_S = 6.0
#: nodes that are asked for one game
NODES = 3


@router.get("/games", dependencies=[READ])
def listing(state: CurrentState, query: Query[GamesFilter]) -> GamesFiles:
    """Kept files of games of a config, newest first."""
    newest_first = reversed(state.index.artifacts.get(("games", query.config), ()))
    if query.after:
        if (last := state.artifacts.get(query.after)) is None:
            raise Problem(Code.EXPIRED, f"the file {query.after!r} of the cursor is no longer kept; start again")
        newest_first = dropwhile(lambda key: key[0] >= last.seq, newest_first)
    rows = [state.artifacts[digest] for _, digest in islice(newest_first, query.limit)]
    names = short_names(state, {row.parent for row in rows}, None)
    files = [
        GamesFile(
            row.digest, row.config, row.counts.get("games", 0), row.created_at_ms, names.get(row.parent, ""), row.name
        )
        for row in rows
    ]
    return GamesFiles(files, rows[-1].digest if len(rows) == query.limit else "")


@router.get("/games/{digest}", dependencies=[READ], responses=refuses("unreachable", "saturated", "busy", "not_shown"))
async def show(call: CurrentCall, digest: str, query: Query[GameQuery]) -> ShownGame | Response:
    """One game of a file, position by position.

    A program reads it on a node that has the file, else on one that takes work. Where that takes longer than a few
    seconds the answer is 503 `saturated`, and whoever asks again gets the game.
    """
    here = call.services.replica.status().node_id
    nodes = await read_state(call, lambda state: _nodes(state, checked(digest), here), query)
    if RELAYED_CALLER not in call.scope:
        request = ForwardedRequest("GET", f"/games/{digest}", urlencode({"number": query.number}))
        for node in nodes:
            if node == here:
                break
            try:
                return as_response(await forward_request(call, node, request))
            except Problem as problem:
                if problem.code != "unreachable":
                    raise
    read = call.services.files.read_game
    if read is None:
        raise Problem("unreachable", "this node runs no programs, and no other one that could read the game answers")
    try:
        found = await read(digest, query.number, WAIT_S)
    except TimeoutError:
        raise Problem("saturated", "the game is being read; come back in a moment") from None
    except TooMany as error:
        raise Problem("busy", str(error)) from None
    except NotShown as error:
        raise Problem("not_shown", f"game {query.number} cannot be shown: {error}") from None
    return ShownGame(digest, query.number, positions.result(found[-1]), found)


@router.post(
    "/games/play",
    dependencies=[SUBMIT],
    responses=refuses("unreachable", "saturated", "busy", "not_played", "bad_move", Code.INELIGIBLE),
)
async def play(call: CurrentCall, body: Body[Playing]) -> Played | Response:
    """Have a model answer the moves of a person.

    A program plays it on a node that takes work, outside the queue. Where that takes longer than a few seconds the
    answer is 503 `saturated`, and whoever asks again gets the move.
    """
    here = call.services.replica.status().node_id

    def ask(state: State) -> tuple[Model, list[str]]:
        row = state.models[named_model(state, body.model, body.config)]
        config = state.config(row.config)
        if config is not None and body.player > config.players:
            raise Problem(Code.INVALID, f"{row.config} has {config.players} players, so nobody is player {body.player}")
        return row, _opponents(state, row)

    row, nodes = await read_state(call, ask)
    if RELAYED_CALLER in call.scope or nodes == [here]:
        return await _answer(call, row, body)
    asked = ForwardedRequest("POST", "/games/play", body=msgspec.json.encode(replace(body, model=row.digest)))
    problem = Problem(Code.INELIGIBLE, "no node takes work now, so none can play; `ringrift-node peers` says why")
    for node in nodes:
        try:
            return (
                await _answer(call, row, body)
                if node == here
                else as_response(await forward_request(call, node, asked))
            )
        except Problem as found:
            if found.code in ("saturated", "not_played", "bad_move", Code.INVALID):
                raise
            problem = found  # it is gone or busy, or older than this route
    raise problem


async def _answer(call: Call, row: Model, body: Playing) -> Played:
    """What a program of this node answers. Raises Problem."""
    if call.services.files.play is None:
        raise Problem("unreachable", "this node runs no programs")
    try:
        found = await call.services.files.play(row.digest, body.moves, body.player, WAIT_S)
    except TimeoutError:
        raise Problem("saturated", "the model is thinking; come back in a moment") from None
    except TooManyPlayed as error:
        raise Problem("busy", str(error)) from None
    except BadMove as error:
        raise Problem("bad_move", str(error)) from None
    except NoTurn as error:
        raise Problem("not_played", f"nobody can play against {row.config} g{row.generation}: {error}") from None
    result = "" if found[-1].moves else positions.result(found[-1]) or "the game is over"
    moves = [*body.moves, *(turn.choice for turn in found[:-1])]
    return Played(row.digest, row.config, f"g{row.generation}", moves, result, found)


def _opponents(state: State, model: Model) -> list[str]:
    """Who may play a model, best first: of the nodes that take work those with its file. Every node finds the same."""
    file = state.artifacts.get(model.digest)
    if file is None:
        raise Problem(Code.CONFLICT, f"the file of {model.config} g{model.generation} is no longer kept")
    able = [peer for peer in state.peers.values() if peer.status is PeerStatus.ALIVE and _takes_work(peer)]

    def order(peer: Peer) -> tuple[bool, int]:
        return peer.peer not in file.holders, zlib.crc32(f"{peer.peer} {model.digest}".encode())

    return [peer.peer for peer in sorted(able, key=order) if state.host(peer.peer) is None][:NODES]


def _takes_work(peer: Peer) -> bool:
    return peer.facts.cpu_slots > 0 and not peer.draining and not peer.facts.not_ready


def _nodes(state: State, digest: str, here: str) -> list[str]:
    """Who may read a game, best first: nodes with its file, else those that take work."""
    row = state.artifacts.get(digest)
    if row is None or row.kind != "games":
        raise Problem(Code.NOT_FOUND, f"no file of games {digest} is kept (any more); GET /games lists them")

    def order(peer: Peer) -> tuple[bool, bool, str]:
        return not _takes_work(peer), peer.peer != here, peer.peer

    holders = [state.peers[name] for name in row.holders if name in state.peers]
    able = [peer for peer in holders if peer.status is PeerStatus.ALIVE]
    able = able or [peer for peer in state.peers.values() if peer.status is PeerStatus.ALIVE and _takes_work(peer)]
    return [peer.peer for peer in sorted(able, key=order) if state.host(peer.peer) is None][:NODES]
