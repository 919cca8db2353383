"""A cluster in which nodes of chosen speeds and defects play self-play jobs, and only their comparison runs."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

from msgspec.structs import replace

from ringrift_cluster.controllers.health.deviating_games import exclude_deviating_nodes
from statemachine.commands.origins import Purpose
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.jobs import Desired
from statemachine.types import Input, Needs, PeerFacts
from statemachine.work.excluded_nodes import list_exclusions
from tests.support.state_machine import (
    CONFIG,
    add_work,
    assign_work,
    build_peer_facts,
    complete_job,
    digest_of,
    games_file,
    join_node,
    start_job,
)
from tests.support.training_lines import LineCluster

#: Returns the moves of a game, and the name of the count for its outcome.
GameDrawer = Callable[[random.Random], tuple[int, str]]
OUTCOMES = ("wins_seat_1", "wins_seat_2", "draws")


def draw_normal_game(rng: random.Random) -> tuple[int, str]:
    return rng.randint(20, 60), rng.choices(OUTCOMES, (5, 4, 1))[0]


def draw_one_move_game(rng: random.Random) -> tuple[int, str]:
    return 1, OUTCOMES[0]


@dataclass
class Player:
    """How a node plays. A test can change the fields while the cluster runs."""

    game_s: float = 1
    start_s: float = 0
    #: The games of the first jobs. Later jobs have the last of these sizes.
    job_games: tuple[int, ...] = (20,)
    draw_game: GameDrawer = draw_normal_game
    facts: PeerFacts = field(default_factory=lambda: build_peer_facts(slots=1))
    params: dict[str, str] = field(default_factory=dict)
    #: Whether all games of a job are the same, as they are for a deterministic engine with one opening per job.
    repeats_games: bool = False
    #: Whether the node gets jobs, and whether its reports reach the cluster.
    is_playing: bool = True
    is_connected: bool = True
    job_count: int = 0


@dataclass
class _RunningJob:
    node: str
    remaining_s: float
    run_ms: int
    counts: dict[str, int]


class PlayingCluster(LineCluster):
    def __init__(self, seed: int = 1, level: int = SUPPORTED_FEATURE_LEVEL) -> None:
        super().__init__(keeps_state=False, level=level)
        self.rng = random.Random(seed)
        self.players: dict[str, Player] = {}
        self.model = "g0"
        self._jobs: dict[str, _RunningJob] = {}

    @property
    def excluded_nodes(self) -> list[str]:
        return sorted(row.node for row in list_exclusions(self.state))

    def add_players(self, *names: str, **fields: object) -> None:
        for name in names:
            self.players[name] = Player(**fields)
            self.apply_steps(replace(join_node(name), facts=self.players[name].facts))

    def switch_model(self) -> None:
        self.model = f"model-{self.state.cluster.seq}"
        self.train(self.model)

    def run(self, seconds: int, *, model_s: int = 0) -> None:
        """Play in steps of one second. With `model_s`, a new model takes over self-play at this interval."""
        for second in range(1, seconds + 1):
            self._fill_slots()
            self.advance_time(1_000, beating=["a", *self.players])
            self.advance_programs(1)
            if self._report_finished_jobs():
                self.apply_steps(*exclude_deviating_nodes(self.state))
            if model_s and second % model_s == 0:
                self.switch_model()

    def advance_programs(self, seconds: float) -> None:
        for job in self._jobs.values():
            job.remaining_s -= seconds

    def start_selfplay(self, node: str, config: str = CONFIG, **fields: object) -> str:
        inputs = (Input("model", digest_of(self.model)),)
        item = add_work(f"selfplay-{self.state.cluster.seq}", config=config, **{"inputs": inputs, **fields})
        work = self.queue_for_pipeline(item, Purpose.SELFPLAY)
        gpus = (self.state.peers[node].facts.gpus[0].uuid,) if item.needs and item.needs.gpus else ()
        self.apply_steps(assign_work(work, node, gpus), start_job(work))
        return work

    def finish_selfplay(self, work: str, games: int = 10, run_ms: int = 0, **counts: int) -> str:
        """Complete a job, and return the digest of its file."""
        file = games_file(work, games)
        self.apply_steps(complete_job(work, counts={"games": games, **counts}, outputs=(file,), run_ms=run_ms))
        return file.digest

    def play(self, node: str, games: int = 10, config: str = CONFIG, **counts: int) -> str:
        return self.finish_selfplay(self.start_selfplay(node, config), games, **counts)

    def _fill_slots(self) -> None:
        busy_slots, excluded_nodes = Counter(job.node for job in self._jobs.values()), self.excluded_nodes
        for node, player in self.players.items():
            if player.is_playing and player.is_connected and node not in excluded_nodes:
                for _ in range(player.facts.cpu_slots - busy_slots[node]):
                    self._start_program(node, player)

    def _start_program(self, node: str, player: Player) -> None:
        game_count = player.job_games[min(player.job_count, len(player.job_games) - 1)]
        player.job_count += 1
        games = [player.draw_game(self.rng) for _ in range(1 if player.repeats_games else game_count)]
        games *= game_count // len(games)
        counts = dict.fromkeys(OUTCOMES, 0) | Counter(outcome for _, outcome in games)
        counts |= {"games": game_count, "moves": sum(moves for moves, _ in games)}
        # A game of 40 moves takes `game_s`, but even the shortest game takes a fiftieth of that.
        work_s = sum(max(moves / 40, 0.02) for moves, _ in games) * player.game_s
        needs = Needs(gpus=1, vram_bytes=2**30) if player.facts.gpus else None
        work = self.start_selfplay(node, needs=needs, params={"seed": str(self.state.cluster.seq), **player.params})
        run_s = (player.start_s + work_s) * self.rng.uniform(0.8, 1.25)
        self._jobs[work] = _RunningJob(node, run_s, round(1_000 * run_s), counts)

    def _report_finished_jobs(self) -> bool:
        finished = [
            work
            for work, job in self._jobs.items()
            if (job.remaining_s <= 0 or self.job(work).desired is Desired.STOP) and self.players[job.node].is_connected
        ]
        for work in finished:
            job = self._jobs.pop(work)
            self.finish_selfplay(work, run_ms=job.run_ms, **job.counts)
        return bool(finished)
