"""A fleet whose nodes play the games of two-player tests with different results."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from itertools import cycle, islice

from msgspec.structs import replace

from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.jobs import CompleteJob, FailJob, ReportJob
from statemachine.commands.plans import OneSidedSprt, StartPlan2
from statemachine.commands.work import AddWork
from statemachine.evaluation.reviews import get_results_by_node
from statemachine.schema.jobs import Job
from statemachine.settings import Timing
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.templates import Template
from statemachine.tallies import sum_node_results, total_games
from statemachine.types import Format, MatchResult, PeerFacts, Tally
from tests.support.fleet import Fleet
from tests.support.state_machine import digest_of

KEY = "game_2p"
PLAYERS = ("patch", "base")
SPRT = StartPlan2("t", KEY, Format.SEQUENTIAL, PLAYERS, 10_000, sprt=OneSidedSprt(0, 50_000))
CHAMPION, CANDIDATE = digest_of("champion"), digest_of("candidate")
BUILD_ERROR = "player a cannot play: the build failed\n" + "warning: unused variable\n" * 20 + "eval.c:7: error"

#: Returns the outcome of a job, given its work item.
Behavior = Callable[[Job, AddWork], Command]


def play_games(weights: tuple[int, int, int], **extra_counts: int) -> Behavior:
    """Play with these odds of a loss, a draw and a win for player a. A count of -1 stands for every game."""

    def complete(job: Job, spec: AddWork) -> Command:
        generator, groups = random.Random(job.job), int(spec.params["groups"])
        pairs = [generator.choices(range(3), weights, k=2) for _ in range(groups)]
        results = Counter(points for pair in pairs for points in pair)
        histogram = tuple(sum(sum(pair) == points for pair in pairs) for points in range(5))
        tally = Tally(1, 1, results[2], results[0], results[1])
        match = MatchResult(spec.params["participant_a"], spec.params["participant_b"], (tally,), histogram)
        counts = {name: 2 * groups if count < 0 else count for name, count in extra_counts.items()}
        return CompleteJob(job.job, job.fence, {"games": 2 * groups, **counts}, match=match)

    return complete


def repeat_pair_results(*wins_per_pair: int) -> Behavior:
    """Play without chance or draws. Player a wins these numbers of games in successive pairs."""
    results = cycle(wins_per_pair)

    def complete(job: Job, spec: AddWork) -> Command:
        pairs = list(islice(results, int(spec.params["groups"])))
        histogram = (pairs.count(0), 0, pairs.count(1), 0, pairs.count(2))
        tally = Tally(1, 1, sum(pairs), 2 * len(pairs) - sum(pairs), 0)
        match = MatchResult(spec.params["participant_a"], spec.params["participant_b"], (tally,), histogram)
        return CompleteJob(job.job, job.fence, {"games": 2 * len(pairs)}, match=match)

    return complete


def fail_to_build(job: Job, spec: AddWork) -> Command:
    return FailJob(job.job, job.fence, "user", BUILD_ERROR, 1)


STRONGER, WEAKER = play_games((1, 2, 3)), play_games((3, 2, 1))
CRASHES, ALWAYS_LOSES = play_games((1, 0, 0), crashes_a=-1), play_games((1, 0, 0))


class MixedFleet(Fleet):
    """Each node has its own behavior. The node `bad` finishes a job in every round, and the others in every fifth."""

    def __init__(self, behaviors: dict[str, Behavior], *, max_attempts: int = 3, **gate_settings: object) -> None:
        super().__init__(peers=0, profile=None)
        self.keep_policies("validation", "promotion", "plans", "placement")
        self.behaviors = behaviors
        self.round_number = 0
        stage = Stage("referee", max_attempts=max_attempts)
        gate = replace(Gate(stage, groups_per_job=8, baselines=()), **gate_settings)
        settings = {
            "timing": Timing(backoff_ms=500),
            "template/referee": Template(argv=("referee", "{first_opening}", "{opening_seed}"), seats_a=1),
            f"config/{KEY}": GameConfig(stage, Selfplay(stage), Training(stage), gate),
        }
        self.apply(*(ChangeSetting(name, settings_codec.encode(value)) for name, value in settings.items()))
        for name in behaviors:
            self.join(name, PeerFacts(cpu_slots=1))

    def run_until(self, condition: Callable[[], object], rounds: int = 400) -> bool:
        for _ in range(rounds):
            if condition():
                return True
            self.round_number += 1
            self.run_policies()
            for job in self.list_live_jobs():
                self.apply(ReportJob(job.job, job.fence, "running"))
                if job.peer in self.behaviors and (job.peer == "bad" or self.round_number % 5 == 0):
                    self.apply(self.behaviors[job.peer](job, self.state.work[job.work].spec))
            self.send_heartbeats()
        return bool(condition())

    def finish_test(self, start: Command | None = SPRT) -> tuple[str, str]:
        if start is not None:
            self.apply(start)
        assert self.run_until(lambda: self.state.plans["t"].finished_at_ms)
        return self.state.plans["t"].status, self.state.plans["t"].winner

    def add_models(self) -> None:
        self.apply(RegisterArtifact(CHAMPION, 1, "model", KEY, self.names[0]))
        assert self.run_until(lambda: queries.champion_digest(self.state, KEY))
        self.apply(RegisterArtifact(CANDIDATE, 1, "model", KEY, self.names[0]))

    def finish_gate(self) -> str:
        self.add_models()
        assert self.run_until(lambda: any(test.finished_at_ms for test in self.state.gauntlets.values()))
        return next(iter(self.state.gauntlets.values())).status

    def get_alerts(self) -> dict[str, str]:
        return {alarm.kind: alarm.sentence for alarm in find_state_alerts(self.state)}

    def count_games(self) -> int:
        return total_games(sum_node_results(get_results_by_node(self.state, self.state.plans["t"]).values()).tally)
