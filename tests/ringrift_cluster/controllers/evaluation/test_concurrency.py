"""Tests, gating matches and tournaments on a large cluster, with the real controllers and scheduler in virtual time.

`make simulate-sprt` runs the long simulations and prints their figures.
"""

from __future__ import annotations

from collections import Counter
from random import Random
from statistics import fmean

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation import concurrency
from ringrift_cluster.controllers.evaluation.match_plans import advance_match_plans
from ringrift_cluster.controllers.training.promotion import run_gauntlets
from ringrift_cluster.scheduler.placement import place_work
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.jobs import CompleteJob, ReportJob
from statemachine.commands.plans import OneSidedSprt, StartPlan, StartPlan2
from statemachine.commands.work import CancelWork
from statemachine.errors import Done
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.tallies import total_games
from statemachine.types import Format, MatchResult, Needs, Tally
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    add_work,
    change_setting,
    define_game_config,
    define_template,
    digest_of,
    given,
    join_node,
    train_candidate,
)

#: The frequencies of pairs with 0 to 2 points between equal chess engines with an unbalanced opening book.
EQUAL_PAIRS = (0.01, 0.23, 0.52, 0.23, 0.01)
GAME_MS = 30_000
LONG_TEST = StartPlan2("t", CONFIG, Format.SEQUENTIAL, ("new", "base"), 10**6, sprt=OneSidedSprt(0, 3_000))
GATE = StartGauntlet("t", CONFIG, digest_of("new"), "random")
LONG_GATE = replace(GATE, elo1=3, cap_games=10**6)


class Arena:
    """A cluster whose evaluation jobs play games of 20 to 40 seconds between equal players."""

    def __init__(
        self, *, nodes: int = 10, slots: int = 20, seed: int = 0, level: int = SUPPORTED_FEATURE_LEVEL
    ) -> None:
        self.nodes = [f"n{number}" for number in range(nodes)]
        self.cluster: StateMachineCluster = given(
            define_template(), define_game_config(), *train_candidate("new"), level=level
        )
        self.cluster.apply_steps(*(join_node(name, slots) for name in self.nodes))
        self.cluster.apply_steps(AddHolder(digest_of("new"), "n0"), DropHolder(digest_of("new"), "trainer"))
        self.rng = Random(seed)
        self.ends_at_ms: dict[str, int] = {}
        #: The number of games in all evaluation jobs that were started.
        self.started_games = 0

    def control(self) -> None:
        """Run the controllers and the scheduler until they have nothing to do, and start the placed jobs."""
        cluster, is_busy = self.cluster, True
        while is_busy:
            is_busy = False
            for policy in (advance_match_plans, run_gauntlets, place_work):
                if commands := policy(cluster.state):
                    is_busy = True
                    assert all(isinstance(result, Done) for result in cluster.apply(*commands)), cluster.results
        new_jobs = [job for job in self.jobs() if job.job not in self.ends_at_ms]
        for job in new_jobs:
            games = int(cluster.state.work[job.work].spec.params.get("games", 10))
            self.started_games += games
            self.ends_at_ms[job.job] = cluster.now_ms + int(games * GAME_MS * self.rng.uniform(2 / 3, 4 / 3))
        cluster.apply(*(ReportJob(job.job, job.fence, "running") for job in new_jobs))

    def jobs(self) -> list[Job]:
        state = self.cluster.state
        return [state.jobs[job] for name in self.nodes for job in state.index.live_jobs_of(name)]

    def jobs_by_test(self) -> Counter[str]:
        return Counter(self.cluster.state.work[job.work].spec.gauntlet for job in self.jobs())

    def pending(self) -> list[Work]:
        return [work for work in self.cluster.state.work.values() if work.spec.gauntlet and work.status == "pending"]

    def result(self, job: Job) -> CompleteJob:
        params = self.cluster.state.work[job.work].spec.params
        if job.work_type != "evaluation":
            return CompleteJob(job.job, job.fence, counts={"games": 10})
        scores = Counter(self.rng.choices(range(5), EQUAL_PAIRS, k=int(params["groups"])))
        games, wins, losses = int(params["games"]), scores[3] + 2 * scores[4], scores[1] + 2 * scores[0]
        tally, pairs = Tally(1, 1, wins, losses, games - wins - losses), tuple(scores[points] for points in range(5))
        match = MatchResult(params["participant_a"], params["participant_b"], (tally,), pairs)
        return CompleteJob(job.job, job.fence, counts={"games": games}, match=match)

    def step(self) -> None:
        """Advance by ten seconds."""
        self.cluster.advance_time(10_000, beating=self.nodes)
        self.cluster.apply(
            *(self.result(job) for job in self.jobs() if self.ends_at_ms[job.job] <= self.cluster.now_ms)
        )
        self.control()


def arena_with(*steps: object, **options: int) -> Arena:
    arena = Arena(**options)
    arena.cluster.apply_steps(*steps)
    arena.control()
    return arena


@pytest.mark.system
@pytest.mark.parametrize(
    "start",
    [
        LONG_TEST,
        LONG_GATE,
        StartPlan("t", CONFIG, Format.SEQUENTIAL, ("new", "base"), 60_000, elo=2),
        StartPlan("t", CONFIG, Format.FIXED, ("new", "base"), 10_000),
        StartPlan("t", CONFIG, Format.ROUND_ROBIN, tuple("abcdefgh"), 1_000),
    ],
    ids=["one-sided", "gating match", "two-sided", "fixed", "tournament"],
)
def test_a_long_test_fills_the_cluster_with_jobs_of_at_least_two_minutes(start) -> None:
    arena = arena_with(start)
    assert arena.jobs_by_test() == {"t": 200}
    assert min(int(arena.cluster.state.work[job.work].spec.params["games"]) for job in arena.jobs()) >= 4
    assert sum(not work.spec.depends_on for work in arena.pending()) <= concurrency.MIN_PENDING


def test_a_shorter_test_uses_fewer_slots() -> None:
    slots = [len(arena_with(replace(LONG_TEST, sprt=OneSidedSprt(0, 1_000 * elo))).jobs()) for elo in (20, 100)]
    assert 100 > slots[0] > slots[1] == concurrency.MIN_FULL_JOBS


@pytest.mark.parametrize("stage", [{"params": {"games": "50"}}, {"needs": Needs(gpus=1)}], ids=["fixed size", "GPU"])
def test_some_jobs_are_never_shortened(stage) -> None:
    cluster = Arena().cluster
    cluster.apply_steps(join_node("gpu", gpus=64, slots=64))
    config = cluster.state.config(CONFIG)
    config = replace(config, gate=replace(config.gate, stage=replace(config.gate.stage, **stage)))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config), LONG_TEST)
    assert [work.params["groups"] for work in advance_match_plans(cluster.state)] == ["25"] * 30


def test_the_slot_of_a_finished_gating_evaluation_goes_to_the_gating_match() -> None:
    arena = arena_with(GATE, *(add_work(f"selfplay-{number}") for number in range(9)), nodes=1, slots=3)
    cluster = arena.cluster
    assert arena.jobs_by_test() == {"t": 2, "": 1}
    for name in ("t-1", "t-0"):
        cluster.advance_time(5_000, beating=arena.nodes).apply_steps(arena.result(cluster.job(name)))
        # The scheduler runs before the gating controller has seen the result.
        cluster.apply_steps(*place_work(cluster.state))
        assert arena.jobs_by_test() == {"t": 2, "": 1}


def test_a_long_gating_match_leaves_self_play_its_fair_share() -> None:
    arena = arena_with(LONG_GATE, nodes=1)
    assert arena.jobs_by_test() == {"t": 20}
    cluster = arena.cluster
    cluster.apply_steps(*(add_work(f"selfplay-{number}") for number in range(20)))
    for job in arena.jobs():
        cluster.advance_time(5_000, beating=arena.nodes).apply_steps(arena.result(job))
        arena.control()
    assert 2 <= arena.jobs_by_test()["t"] <= 5
    assert len(arena.jobs()) == 20


def test_a_cancelled_evaluation_and_its_successor_count_as_one_failure() -> None:
    arena = arena_with(GATE, nodes=1)
    for failures in range(1, 5):
        running = next(work for work in arena.cluster.state.work.values() if work.status == "running")
        arena.cluster.apply_steps(CancelWork(running.work))
        arena.control()
        assert arena.cluster.state.gauntlets["t"].status == ("running" if failures <= 3 else "abandoned")


@pytest.mark.long("simulate-sprt")
@pytest.mark.parametrize("start", [LONG_TEST, LONG_GATE], ids=["A/B test", "gating match"])
@pytest.mark.parametrize("seed", range(3))
def test_a_long_test_keeps_the_cluster_busy_and_wastes_few_games(start, seed: int) -> None:
    arena = arena_with(start, seed=seed)
    state, busy_slots = arena.cluster.state, []
    tests = state.gauntlets if start is LONG_GATE else state.plans
    while tests["t"].status == "running":
        busy_slots.append(len(arena.jobs()))
        arena.step()
    needed_games = sum(total_games(match.result.tally) for match in state.index.test_matches["t"].values())
    excess = arena.started_games / needed_games - 1
    print(f"{needed_games} games in {len(busy_slots) / 6:.0f} min, {fmean(busy_slots):.0f} slots, {excess:.1%} excess")
    assert fmean(busy_slots) >= 180
    assert arena.started_games - needed_games <= 0.15 * max(needed_games, 10_000)


@pytest.mark.long("simulate-sprt")
def test_two_long_tests_and_self_play_share_the_cluster() -> None:
    arena = arena_with(LONG_TEST, replace(LONG_TEST, plan="u"), *(add_work(f"selfplay-{n}") for n in range(900)))
    usage: Counter[str] = Counter()
    for _ in range(120):
        arena.step()
        usage += arena.jobs_by_test()
    print({name or "self-play": round(slots / 120) for name, slots in usage.items()})
    schedule = arena.cluster.state.schedule
    share = schedule.weight_of_work_type("evaluation") / (
        schedule.weight_of_work_type("evaluation") + schedule.weight_of_work_type("selfplay")
    )
    assert (usage["t"] + usage["u"]) / usage.total() == pytest.approx(share, abs=0.1)
    assert usage["t"] == pytest.approx(usage["u"], rel=0.35)
