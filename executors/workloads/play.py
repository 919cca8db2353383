"""Play a model against a human: ``python -m executors.workloads.play CONFIG MODEL``.

`executors.engines.protocol` defines the requests and responses. The number of simulations per move adapts to the speed
of this machine.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import redirect_stdout
from pathlib import Path

import msgspec
import numpy as np
from msgspec.structs import asdict, replace

from executors.engines.protocol import BadMove, Turn
from executors.workloads import games, players
from executors.workloads.contract import WorkloadError
from executors.workloads.evaluator import Evaluator, Network
from executors.workloads.games.base import Array, Game, State
from executors.workloads.games.chance import pick_outcomes, resolve_chance
from executors.workloads.games.dropk import Drop, DropK
from executors.workloads.games.grid import LEAST_SHARE, Grid, shares
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from executors.workloads.games.openspiel_view import OpenSpielView
from executors.workloads.nn import modelfile
from executors.workloads.search import GumbelSearch, Improved

OTHERS = "The built-in player supports only the built-in games; set [play] in ringrift.toml to a program for your game"
#: Initial and maximum number of simulations per search.
BEGIN, MOST = 2, 256
#: Number of warm-up searches that measure the search speed before the first request.
TRIALS = 3
#: Time budget in seconds for one move by every player.
ROUND_S = 0.8
OUTCOME_PREFIX = "chance:"


class TimedSearch[S: State]:
    """Searches single positions with as many simulations as fit into the time budget."""

    def __init__(self, game: Game[S], network: Network, clock: Callable[[], float] = time.perf_counter) -> None:
        self._game = game
        self._evaluate = Evaluator(game, self._run_network_and_count_positions, foresight=not game.openspiel)
        self._network = network
        #: Number of positions evaluated by the network. Cached positions are excluded because they cost almost nothing.
        self._evaluated_count = 0
        self._clock = clock
        self.simulations = BEGIN
        #: The operating system seeds the dice of the real game. The search does not use them.
        self._dice = np.random.default_rng()
        for _ in range(TRIALS):
            state = resolve_chance(game, game.start(1), self._dice)
            if not game.done(state)[0]:  # Chance alone can end a game.
                self._search_within_time_budget(state)

    def _run_network_and_count_positions(self, observation: Array) -> tuple[Array, Array]:
        self._evaluated_count += len(observation)
        return self._network(observation)

    def _search_within_time_budget(self, state: S) -> Improved:
        """Run a search and adjust the number of simulations so that the next search fits the time budget."""
        start_time, initial_count = self._clock(), self._evaluated_count
        search = GumbelSearch(self._game, self._evaluate, self.simulations)
        result = search.run(state, np.zeros((1, self._game.actions)))
        if evaluated := self._evaluated_count - initial_count:
            affordable_simulations = int(
                ROUND_S / self._game.players * evaluated / max(self._clock() - start_time, 1e-6)
            )
            self.simulations = min(max(affordable_simulations, 1), 2 * self.simulations, MOST)
        return result

    def _estimate_player_scores(self, state: S, mover: int, search_score: float) -> Array:
        """Estimate each player's score.

        The player to move gets the search's estimate. The other players split the rest as the network predicts.
        """
        scores: Array = self._evaluate(state).scores[0].astype(np.float64)
        scores[mover] = 0
        scores *= (1 - search_score) / max(scores.sum(), 1e-9)
        scores[mover] = search_score
        return scores


class OpenSpielPlayer(TimedSearch[OpenSpielState]):
    """Plays an OpenSpiel game. Moves have the names that `OpenSpielView` gives them.

    The outcome of a chance event is a move too, such as `chance:4`. It is drawn only when a request reaches the event.
    """

    def __init__(self, game: OpenSpielGame, network: Network, clock: Callable[[], float] = time.perf_counter) -> None:
        super().__init__(game, network, clock)
        self._view = OpenSpielView(game)
        #: The moves of the previous request, and its states from the start. The next request usually continues them.
        self._moves: list[str] = []
        self._states = [game.start(1)]

    def turn(self, moves: Sequence[str]) -> Turn:
        """Replay the moves and return the resulting position with the model's choice of move. Raises BadMove."""
        *earlier, state = self._replay_moves(moves)
        view = self._view
        turn = replace(Turn(**asdict(view.position(state, earlier))), appearance=view.appearance)
        if state.done[0]:
            return replace(turn, value=shares(self._game.scores(state)[0]))
        if state.chance[0]:
            outcome = int(pick_outcomes(state, self._dice.random(1))[0])
            name = f"{OUTCOME_PREFIX}{outcome}"
            return replace(turn, text=view.name_move(state, [outcome]), moves={name: ()}, choice=name)
        result = self._search_within_time_budget(state)
        actions = [int(result.action[0])]
        if view.is_within_move(following := self._game.step(state, result.action)):
            actions.append(int(self._search_within_time_budget(following).action[0]))
        choice, legal_moves = view.name_move(state, actions), view.list_moves(state)
        # Clients that do not know `appearance` have no coordinates, so the empty cells carry their names.
        cell_names = tuple((*cell, name) for name, (action, *_) in legal_moves.items() for cell in view.cells(action))
        return replace(
            turn,
            text=choice,
            policy=view.with_move(state, actions[0], result.policy[0]).policy,
            labels=turn.labels + cell_names,
            value=shares(self._estimate_player_scores(state, int(state.mover[0]), float(result.score[0]))),
            moves={name: view.locate_move(state, action) for name, (action, *_) in legal_moves.items()},
            choice=choice,
            notation=view.notation,
        )

    def _replay_moves(self, moves: Sequence[str]) -> list[OpenSpielState]:
        """Return the initial state and the state after each move. Raises BadMove."""
        while self._moves != list(moves[: len(self._moves)]):
            del self._moves[-1], self._states[-1]
        for move in moves[len(self._moves) :]:
            state = self._states[-1]
            for action in self._parse_move(state, move):
                state = self._game.step(state, np.array([action]))
            self._moves.append(move)
            self._states.append(state)
        return self._states

    def _parse_move(self, state: OpenSpielState, move: str) -> tuple[int, ...]:
        if state.done[0]:
            raise BadMove(f"cannot play the move {move!r}: the game is already over")
        if not state.chance[0]:
            return self._view.find_move(state, move)
        outcomes = {f"{OUTCOME_PREFIX}{outcome}": outcome for outcome, _ in state.states[0].chance_outcomes()}
        if move not in outcomes:
            raise BadMove(
                f"cannot play the move {move!r}: a chance event is due; "
                "request the position before this move, and append its `choice`"
            )
        return (outcomes[move],)


class ModelPlayer(TimedSearch[Drop]):
    """Plays a drop-k game. A move is a column number, starting at 1."""

    def __init__(self, game: DropK, network: Network, clock: Callable[[], float] = time.perf_counter) -> None:
        super().__init__(game, network, clock)
        self._grid = Grid(game)

    def turn(self, moves: Sequence[str]) -> Turn:
        """Replay the moves and return the resulting position with the model's choice of move. Raises BadMove."""
        game, grid = self._game, self._grid
        state = game.start(1)
        for move in moves:
            state = game.step(state, np.array([self._parse_move(state, move)]))
        board = grid.lines(state.cells[0])
        if game.done(state)[0]:
            scores, winning_cells = shares(game.scores(state)[0]), grid.find_winning_cells(state.cells[0])
            return Turn(board, grid.kind, value=scores, highlight=winning_cells, appearance=grid.appearance)
        result, mover = self._search_within_time_budget(state), int(game.mover(state)[0])
        policy = result.policy[0]
        landing = {int(column): grid.landing(state, 0, int(column)) for column in np.flatnonzero(game.legal(state)[0])}
        return Turn(
            board,
            grid.kind,
            player=mover + 1,
            appearance=grid.appearance,
            text=f"column {result.action[0] + 1}",
            policy=tuple(
                (*cell, round(min(float(policy[column]), 1.0), 3))
                for column, cell in landing.items()
                if policy[column] >= LEAST_SHARE
            ),
            value=shares(self._estimate_player_scores(state, mover, float(result.score[0]))),
            moves={str(column + 1): (cell,) for column, cell in landing.items()},
            choice=str(result.action[0] + 1),
        )

    def _parse_move(self, state: Drop, move: str) -> int:
        game = self._game
        if game.done(state)[0]:
            raise BadMove(f"cannot play the move {move!r}: the game is already over")
        if not move.isdecimal() or not 1 <= int(move) <= game.actions:
            raise BadMove(f"{move!r} is not a valid column; expected 1 to {game.actions}")
        if not game.legal(state)[0, int(move) - 1]:
            raise BadMove(f"column {move} is full")
        return int(move) - 1


def main(arguments: Sequence[str]) -> None:
    """Respond to each JSON request line on stdin until end of input. Raises WorkloadError."""
    parser = argparse.ArgumentParser(prog="python -m executors.workloads.play", allow_abbrev=False)
    parser.add_argument("config", help="config, such as connect4_2p")
    parser.add_argument("model", type=Path)
    args = parser.parse_args(arguments)
    try:
        spec = modelfile.read(args.model, args.config).spec
    except WorkloadError as error:
        raise WorkloadError(f"{OTHERS}: {error}") from error
    with redirect_stdout(sys.stderr):  # A user's game may print.
        game = games.load(args.config, spec.openspiel)
        network = players.network(args.model, game, argparse.Namespace(device="cpu", threads=1))
        opponent = ModelPlayer(game, network) if isinstance(game, DropK) else OpenSpielPlayer(game, network)
    for line in sys.stdin:
        try:
            with redirect_stdout(sys.stderr):
                response: object = opponent.turn(msgspec.json.decode(line)["moves"])
        except BadMove as error:
            response = {"error": str(error)}
        sys.stdout.write(msgspec.json.encode(response).decode() + "\n")
        sys.stdout.flush()


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except WorkloadError as error:
        sys.exit(str(error))
