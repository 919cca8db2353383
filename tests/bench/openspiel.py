"""Measures how well a cluster learns OpenSpiel games after `configs create`, with no other setting changed.

    python -m tests.bench.openspiel [GAME ...] [--minutes 15] [--full]

Each game gets a real cluster of one voter and one follower with one CPU slot. Minutes are the CPU time of both nodes
and all their jobs, including gating and rating matches.

The untrained model is measured first, as a control: it shows how much the search achieves alone. `--minutes 0` measures
only the control. A new champion first plays a short screening match. If it passes, it is measured on new games, and the
run ends when it meets the targets. With `--full`, training uses all the minutes, and only the last champion is
measured. These matches do not count toward the minutes.
"""

from __future__ import annotations

import argparse
import contextlib
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import psutil
import pyspiel
from click.testing import CliRunner

from executors.workloads import evaluation, games, players
from executors.workloads.contract import StopSignal
from executors.workloads.engines import Decision, Engine, Random
from executors.workloads.games.openspiel import OpenSpielGame, OpenSpielState
from executors.workloads.nn.modelfile import NetSpec
from ringrift_cluster.cli.app import app
from tests.support.node_processes import TestCluster

GAMES = ("tic_tac_toe", "breakthrough(rows=6,columns=6)", "hex(board_size=7)", "othello", "go(board_size=7)")
KEY = "bench"
SIMULATIONS = 64
POLL_S = 5
#: The control plays this share of the games in `TARGETS`.
CONTROL_SHARE = 0.4
#: For each opponent: the target score, and the numbers of games in the screening and in the measurement.
TARGETS = {"random": (0.95, 30, 200), "mcts": (0.60, 20, 100)}


def cpu_seconds(cluster: TestCluster) -> float:
    """Return the CPU time of the nodes and of their running and finished descendants."""
    return sum(measure_process_tree_cpu_s(node.process.pid) for node in cluster.nodes.values())


def measure_process_tree_cpu_s(pid: int) -> float:
    seconds = 0.0
    root = psutil.Process(pid)
    for process in (root, *root.children(recursive=True)):
        with contextlib.suppress(psutil.NoSuchProcess):
            seconds += sum(process.cpu_times()[:4])
    return seconds


class RolloutMcts:
    """OpenSpiel's MCTS with the settings of its example program: one random rollout per leaf, c = 2, and the solver."""

    def __init__(self, game: OpenSpielGame, seed: int) -> None:
        self._game = pyspiel.load_game(game.openspiel)
        rollouts = pyspiel.RandomRolloutEvaluator(1, seed)
        self._bot = pyspiel.MCTSBot(self._game, rollouts, 2.0, SIMULATIONS, 1000, True, seed, False)

    def decide(self, state: OpenSpielState) -> Decision:
        return Decision(np.array([self._bot.step(position) for position in state.states]), np.zeros(0))


@dataclass(frozen=True)
class Result:
    wins: int
    losses: int
    draws: int

    @property
    def score(self) -> float:
        return (self.wins + self.draws / 2) / (self.wins + self.losses + self.draws)

    def __str__(self) -> str:
        """Format the score with its 95 % Wilson interval."""
        count, z = self.wins + self.losses + self.draws, 1.96
        center = (self.score + z * z / (2 * count)) / (1 + z * z / count)
        radius = z * (self.score * (1 - self.score) / count + z * z / (4 * count**2)) ** 0.5 / (1 + z * z / count)
        interval = f"{100 * (center - radius):z.1f} to {100 * (center + radius):.1f}"
        return f"{100 * self.score:.1f} % ({interval}; {self.wins}-{self.losses}-{self.draws})"


def searching_player(game: OpenSpielGame, model: Path | NetSpec, simulations: int = SIMULATIONS) -> Engine:
    """Return the player that the evaluation workload builds for `--engine gumbel-mcts`."""
    words = ["--config", KEY, "--a", "a.pt", "--b", "b.pt", "--device", "cpu", "--simulations", str(simulations)]
    args = evaluation.parser().parse_args(words)
    return players.engine("gumbel-mcts", game, model, np.random.default_rng(0), args, explore=False)


def play_match(game: OpenSpielGame, player: Engine, opponent: str, count: int, seed: int) -> Result:
    """Play from the initial position, with each seat in half of the games."""
    engine = Random(game, np.random.default_rng(seed)) if opponent == "random" else RolloutMcts(game, seed)
    seats = np.tile(evaluation.seatings(2), (count // 2, 1))
    winner = evaluation.play_out(game, game.start(count), seats, player, engine, StopSignal())
    draws = winner == evaluation.DRAW
    wins = seats[np.arange(count), winner] & ~draws
    return Result(int(wins.sum()), int((~wins & ~draws).sum()), int(draws.sum()))


def losses_against_every_reply(game: OpenSpielGame, player: Engine) -> tuple[int, int]:
    """Return the numbers of lost games and of all games when the opponent tries every move, as an exact solver does."""
    lost = total = 0
    for seat in range(2):
        state = game.start(1)
        while len(state.done):
            own, other = state.take(state.mover == seat), state.take(state.mover != seat)
            rows, replies = np.nonzero(game.legal(other))
            parts = [game.step(other.take(rows), replies)]
            if len(own.done):
                parts.append(game.step(own, player.decide(own).action))
            state = OpenSpielState.join(parts)
            lost += int((game.scores(state)[state.done, seat] == 0).sum())
            total += int(state.done.sum())
            state = state.take(~state.done)
    return lost, total


def measure(game: OpenSpielGame, model: Path | NetSpec, seed: int, *, screen: bool, share: float = 1) -> bool:
    """Print the model's results and return whether they meet the targets. `share` scales the numbers of games."""
    player = searching_player(game, model)
    if game.openspiel == "tic_tac_toe()":
        lost, total = losses_against_every_reply(game, player)
        print(f"  RESULT against every possible opponent: {lost} of {total} games lost", flush=True)
        return not lost
    for opponent, (target, count, _) in TARGETS.items() if screen else ():
        result = play_match(game, player, opponent, count, 2 * seed)
        print(f"  screening against {opponent}: {result}", flush=True)
        if result.score < (1 + 3 * target) / 4:
            return False
    results = {
        name: play_match(game, player, name, round(share * count), 2 * seed + 1)
        for name, (_, _, count) in TARGETS.items()
    }
    print("  RESULT against " + ", against ".join(f"{name}: {result}" for name, result in results.items()), flush=True)
    return all(result.score >= TARGETS[name][0] for name, result in results.items())


def measure_control(rules: str) -> None:
    """Measure the untrained model. Its outputs are uniform whatever its size, so the smallest network stands for it."""
    game = games.load(KEY, rules)
    print(f"{rules}: the untrained model", flush=True)
    measure(game, NetSpec.of(game, 1, 0, lines=False), 0, screen=False, share=CONTROL_SHARE)


def learn(rules: str, cluster: TestCluster, minutes: float, *, full: bool) -> bool:
    """Train one game until the time is up or, without `full`, until a champion meets the targets."""
    node, game, model = cluster.leader(), games.load(KEY, rules), cluster.folder / "champion.pt"

    def run(*words: str) -> None:
        result = CliRunner().invoke(app, words, env={"RINGRIFT_API": node.url})
        assert result.exit_code == 0, result.output

    run("configs", "create", KEY, "--openspiel", rules)
    generation = 0
    while (seconds := cpu_seconds(cluster)) < 60 * minutes:
        champions = [row for row in node.get("/models")["models"] if row["status"] == "champion"]
        if champions and champions[0]["generation"] > generation:
            generation = champions[0]["generation"]
            print(f"{rules}: g{generation} is the champion after {seconds:.0f} CPU seconds", flush=True)
            if full:
                continue
            run("settings", "change", f"config/{KEY}", "enabled=false")
            run("models", "get", KEY, f"g{generation}", "--out", str(model))
            if measure(game, model, generation, screen=True):
                return True
            run("settings", "change", f"config/{KEY}", "enabled=true")
        time.sleep(POLL_S)
    run("settings", "change", f"config/{KEY}", "enabled=false")
    run("models", "get", KEY, f"g{generation}", "--out", str(model))
    return measure(game, model, generation + 1, screen=False)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("games", nargs="*", default=GAMES, metavar="GAME")
    parser.add_argument("--minutes", type=float, default=15)
    parser.add_argument("--full", action="store_true")
    args = parser.parse_args()
    for rules in args.games:
        measure_control(rules)
        if not args.minutes:
            continue
        with tempfile.TemporaryDirectory(prefix="openspiel-") as folder:
            cluster = TestCluster(Path(folder), voters=1, followers=1, cpu_slots=1)
            try:
                cluster.start()
                is_met = learn(rules, cluster, args.minutes, full=args.full)
            finally:
                cluster.stop()
        print(f"{rules}: targets {'met' if is_met else 'missed'}\n", flush=True)


if __name__ == "__main__":
    main()
