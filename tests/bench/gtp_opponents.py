"""Measures a model against an outside engine: GRhino in Othello, or GNU Go in Go.

    python -m tests.bench.gtp_opponents MODEL --openspiel GAME [--level N] [--games 100]

The engines come from Debian's packages `grhino` and `gnugo`. The model searches with 64 simulations. Each random
opening is played twice, once with each color. GRhino has no opening book.

OpenSpiel's rules decide every game. In Go, these are Tromp-Taylor scoring with all stones alive, a draw when a position
repeats, and a move limit. GNU Go therefore plays by Chinese rules with the same komi, captures dead stones, avoids
repetitions and never resigns. The result lists the games that did not end with two passes, and those in which GNU Go's
own count names another winner. If the two sides disagree about a move or about the final board, the match fails.
"""

from __future__ import annotations

import argparse
import math
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from executors.workloads import evaluation, games, players
from executors.workloads.contract import WorkloadError, whole
from executors.workloads.engines import Engine
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from tests.support.gtp_client import GNU_GO, GRHINO, GtpClient, GtpError

SIMULATIONS = 64
COLORS = ("black", "white")
#: Each game has its own engine process, which keeps the engine's caches. The model searches these games as one batch.
CONCURRENT_GAMES = 50
SAMPLES_PER_OPENING = 100
Z_95 = 1.96


class MatchError(Exception):
    """A match cannot be played, or the engine and OpenSpiel disagree about a game."""


class Grhino:
    """The conventions of GRhino. Positions are `pyspiel.State` objects."""

    name, program, package = "GRhino", GRHINO, "grhino"
    levels, default_level = range(1, 6), 3
    opening_plies = 4
    #: GRhino skips a player who has no move, and refuses `play COLOR pass`.
    accepts_passes = False

    def build_command(self, position: Any, level: int, seed: int) -> list[str]:
        return [str(self.program), f"--level={level}", "--rand=0"]

    def set_up_opening(self, client: GtpClient, position: Any) -> None:
        """Send the board instead of the moves, which is the only way to turn off GRhino's opening book."""
        client.send(f"grhino-setup_board {self._format_board(position)} {COLORS[position.current_player()]}")

    def review_finished_game(self, client: GtpClient, position: Any) -> list[str]:
        """Check that GRhino has the same final board. Raises MatchError."""
        rows = client.send("showboard").splitlines()[-8:]
        their_board = "".join("".join(row.split()[1:]) for row in rows)
        our_board = self._format_board(position)
        if their_board != our_board:
            raise MatchError(f"the final board is {their_board}, but OpenSpiel has {our_board}")
        return []

    def _format_board(self, position: Any) -> str:
        _, black_discs, white_discs = np.reshape(position.observation_tensor(0), (3, 64))
        return "".join(np.where(black_discs, "X", np.where(white_discs, "O", ".")))


class GnuGo:
    """The conventions of GNU Go. Positions are `pyspiel.State` objects."""

    name, program, package = "GNU Go", GNU_GO, "gnugo"
    levels, default_level = range(1, 11), 10
    opening_plies = 2
    accepts_passes = True

    def build_command(self, position: Any, level: int, seed: int) -> list[str]:
        parameters = position.get_game().get_parameters()
        return [
            *(str(self.program), "--mode=gtp", f"--level={level}"),
            f"--seed={seed + 1}",  # With seed 0, GNU Go takes a seed from the clock.
            *(f"--boardsize={parameters['board_size']}", f"--komi={parameters['komi']}"),
            *("--chinese-rules", "--capture-all-dead", "--positional-superko", "--never-resign"),
        ]

    def set_up_opening(self, client: GtpClient, position: Any) -> None:
        for move in position.full_history():
            client.send(f"play {COLORS[move.player]} {name_move(position, move.action)}")

    def review_finished_game(self, client: GtpClient, position: Any) -> list[str]:
        """Check that GNU Go has the same final board, and return what was unusual about the end. Raises MatchError."""
        history, game = position.history(), position.get_game()
        pass_action = game.num_distinct_actions() - 1
        if history[-2:] != [pass_action, pass_action] and len(history) < game.max_game_length():
            return ["drawn by repetition"]  # GNU Go has not received the last move.
        planes = np.reshape(position.observation_tensor(0), (-1, pass_action))
        for color, plane in zip(COLORS, planes, strict=False):
            their_stones = sorted(client.send(f"list_stones {color}").lower().split())
            our_stones = sorted(name_move(position, action) for action in np.flatnonzero(plane))
            if their_stones != our_stones:
                raise MatchError(f"the final {color} stones are {their_stones}, but OpenSpiel has {our_stones}")
        remarks = [] if history[-2:] == [pass_action, pass_action] else ["ended at the move limit"]
        their_black_return = {"B": 1, "W": -1, "0": 0}[client.send("final_score")[0]]
        if their_black_return != position.returns()[0]:
            remarks.append("with another winner in GNU Go's count")
        return remarks


Opponent = Grhino | GnuGo
#: The opponent for each OpenSpiel game.
OPPONENTS: dict[str, Opponent] = {"othello": Grhino(), "go": GnuGo()}


@dataclass(frozen=True)
class MatchResult:
    """The model's results. `pairs` has its points as black and as white for each opening."""

    opponent: str
    pairs: tuple[tuple[float, float], ...]
    #: The number of games with each kind of unusual end.
    remarks: Counter[str]

    @property
    def score(self) -> float:
        return float(np.mean(self.pairs))

    @property
    def interval(self) -> tuple[float, float]:
        """The 95 % interval of the score. The sample unit is the pair, because its two games are not independent.

        As in the Agresti-Coull interval, about two won and two lost pairs are added, so that a match in which all pairs
        have the same result does not get an interval of zero width.
        """
        pair_scores = np.append(np.mean(self.pairs, axis=1), [0, 1])
        weights = np.append(np.ones(len(self.pairs)), [Z_95**2 / 2] * 2)
        center = float(np.average(pair_scores, weights=weights))
        variance = np.average((pair_scores - center) ** 2, weights=weights)
        radius = Z_95 * math.sqrt(variance / weights.sum())
        return max(center - radius, 0), min(center + radius, 1)

    def __str__(self) -> str:
        low, high = self.interval
        tally = "-".join(str(np.count_nonzero(np.array(self.pairs) == points)) for points in (1, 0, 0.5))
        remarks = "".join(f"; {count} {remark}" for remark, count in sorted(self.remarks.items()))
        return f"{100 * self.score:.1f} % ({100 * low:.1f} to {100 * high:.1f}; {tally}{remarks})"


def name_move(position: Any, action: int) -> str:
    """Return the GTP vertex of an action. In Go and Othello, it is the last word of OpenSpiel's name."""
    return str(position.action_to_string(0, action)).split()[-1].lower()


class OpponentGame:
    """One game of an engine process, which is kept in step with OpenSpiel."""

    def __init__(self, opponent: Opponent, client: GtpClient, opening: Any) -> None:
        self._opponent = opponent
        self._client = client
        self._position = opening.clone()
        try:
            opponent.set_up_opening(client, opening)
        except GtpError as error:
            raise self._describe_failure(error) from None

    def send_move(self, action: int) -> None:
        """Tell the engine a move that it did not choose. Raises MatchError."""
        color, vertex = COLORS[self._position.current_player()], name_move(self._position, action)
        self._position.apply_action(action)
        if vertex == "pass" and not self._opponent.accepts_passes:
            return
        try:
            self._client.send(f"play {color} {vertex}")
        except GtpError as error:
            # OpenSpiel allows a move that repeats a position, and ends the game as a draw.
            if not (self._position.is_terminal() and not any(self._position.returns())):
                raise self._describe_failure(error) from None

    def request_move(self) -> int:
        """Return the engine's move. Raises MatchError."""
        legal_actions = {name_move(self._position, action): action for action in self._position.legal_actions()}
        try:
            vertex = self._client.send(f"genmove {COLORS[self._position.current_player()]}").lower()
        except GtpError as error:
            raise self._describe_failure(error) from None
        if vertex not in legal_actions:
            raise self._describe_failure(f"its move {vertex!r} is illegal in OpenSpiel")
        self._position.apply_action(legal_actions[vertex])
        return int(legal_actions[vertex])

    def review(self) -> list[str]:
        """Compare the finished game with the engine's, and return what was unusual about its end. Raises MatchError."""
        try:
            return self._opponent.review_finished_game(self._client, self._position)
        except (GtpError, MatchError) as error:
            raise self._describe_failure(error) from None

    def _describe_failure(self, reason: object) -> MatchError:
        moves = " ".join(name_move(self._position, action) for action in self._position.history())
        return MatchError(f"{self._opponent.name} disagrees with OpenSpiel: {reason}. The moves were: {moves}")


def find_opponent(game: OpenSpielGame) -> Opponent | None:
    """Return the outside engine that plays a game, if there is one."""
    return OPPONENTS.get(game.openspiel.partition("(")[0])


def deal_openings(game: OpenSpielGame, count: int, plies: int, seed: int) -> OpenSpielState:
    """Return distinct positions after random moves without a pass. Openings get longer if there are too few."""
    generator = np.random.default_rng(seed)
    openings: dict[int, OpenSpielState] = {}
    for _ in range(SAMPLES_PER_OPENING * count):
        state = game.start(1)
        for _ in range(plies):
            placements = np.flatnonzero(game.legal(state)[0, : game.cells])
            if not len(placements):
                raise MatchError(f"{game.openspiel} has fewer than {count} openings; play fewer games.")
            state = game.step(state, generator.choice(placements, 1))
        openings.setdefault(int(game.identity(state)[0]), state)
        if len(openings) == count:
            return OpenSpielState.join(list(openings.values()))
    return deal_openings(game, count, plies + 1, seed)


def play_match(
    game: OpenSpielGame, player: Engine[OpenSpielState], level: int | None, game_count: int, seed: int = 0
) -> MatchResult:
    """Play against the game's outside engine. A `level` of None is the engine's default. Raises MatchError."""
    opponent = find_opponent(game)
    if opponent is None:
        raise MatchError(f"No outside engine plays {game.openspiel}; expected one of: {', '.join(OPPONENTS)}.")
    level = opponent.default_level if level is None else level
    if level not in opponent.levels:
        raise MatchError(f"{opponent.name} has no level {level}; expected 1 to {opponent.levels[-1]}.")
    if game_count < 2 or game_count % 2:
        raise MatchError(f"Cannot play {game_count} games in pairs; expected a positive even number.")
    if not opponent.program.exists():
        raise MatchError(f"{opponent.program} is missing; run apt-get install {opponent.package}.")
    openings = deal_openings(game, game_count // 2, opponent.opening_plies, seed)
    points: list[float] = []
    remarks: Counter[str] = Counter()
    for first_game in range(0, game_count, CONCURRENT_GAMES):
        game_numbers = np.arange(first_game, min(first_game + CONCURRENT_GAMES, game_count))
        state = openings.take(game_numbers // 2)
        with ExitStack() as processes:
            opponent_games = []
            for number, opening in zip(game_numbers, state.states, strict=True):
                command = opponent.build_command(opening, level, seed * game_count + number)
                opponent_games.append(OpponentGame(opponent, processes.enter_context(GtpClient(command)), opening))
            points += play_to_end(game, player, state, game_numbers % 2, opponent_games)
            for opponent_game in opponent_games:
                remarks.update(opponent_game.review())
    return MatchResult(f"{opponent.name} level {level}", tuple(zip(points[::2], points[1::2], strict=True)), remarks)


def play_to_end(
    game: OpenSpielGame,
    player: Engine[OpenSpielState],
    state: OpenSpielState,
    player_seats: Any,
    opponent_games: Sequence[OpponentGame],
) -> list[float]:
    """Finish a batch of games and return the player's points. The player moves in all open games at once."""
    while not game.done(state).all():
        is_open = ~game.done(state)
        is_opponent_turn = is_open & (game.mover(state) != player_seats)
        if is_opponent_turn.any():
            rows = np.flatnonzero(is_opponent_turn)
            actions = np.array([opponent_games[row].request_move() for row in rows])
        else:
            rows = np.flatnonzero(is_open)
            actions = player.decide(state.take(rows)).action
            for row, action in zip(rows, actions.tolist(), strict=True):
                opponent_games[row].send_move(action)
        state.put(rows, game.step(state.take(rows), actions))
    return list(game.scores(state)[np.arange(len(player_seats)), player_seats].tolist())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("model", type=Path)
    parser.add_argument("--openspiel", required=True, metavar="GAME", help="othello, or for example go(board_size=7)")
    parser.add_argument("--config", default="bench", help="the config that trained the model (default: bench)")
    parser.add_argument("--level", type=int, help="GRhino: 1 to 5, by default 3; GNU Go: 1 to 10, by default 10")
    parser.add_argument("--games", type=int, default=100)
    parser.add_argument("--seed", type=whole(0, 1 << 16), default=0)
    args = parser.parse_args()
    engine_words = ["--config", args.config, "--a", "a", "--b", "b", "--device", "cpu"]
    engine_args = evaluation.parser().parse_args([*engine_words, "--simulations", str(SIMULATIONS)])
    try:
        game = games.load(args.config, args.openspiel)
        assert isinstance(game, OpenSpielGame)
        player = players.engine("gumbel-mcts", game, args.model, np.random.default_rng(0), engine_args, explore=False)
        result = play_match(game, player, args.level, args.games, args.seed)
    except (MatchError, WorkloadError) as error:
        sys.exit(str(error))
    print(f"against {result.opponent}: {result}")


if __name__ == "__main__":
    main()
