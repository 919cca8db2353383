"""Runs in which the real controllers and scheduler decide tests, beside self-play and possibly one dishonest node."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from enum import StrEnum
from statistics import fmean

import numpy as np
from msgspec.structs import replace

from statemachine import queries
from statemachine.commands.configs import LimitKind, NewLimit, ResumeConfig
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.plans import OneSidedSprt, StartPlan2
from statemachine.schema.jobs import Job
from statemachine.types import Format, MatchResult
from tests.simulation.generations.simulation import FAST, MAX_STEP_S, GenerationsSimulation
from tests.simulation.generations.workloads import KEY, Workload, build_project
from tests.support.lucky_pairs import draw_pairs, tally_pairs

START_S = 10
#: The upper bound of both tests. The lower bound is 0, and the nominal error rates are 5%.
ELO1 = 70
#: The advantage that the dishonest node gives the player that should lose the test.
BIAS_ELO = 400
#: A node that plays nonsense is often faster than the others.
DISHONEST_SPEEDS = (1, 10)
#: The share of pairs with a winner if the players are equal and their games are independent.
DECISIVE_SHARE = 0.5
#: A test that is undecided after this long counts as having no verdict.
MAX_TEST_S = 90 * 60
IDLE_STEPS = 45
#: The controllers that play no part in a test, and are left out to save CPU time.
IDLE_CONTROLLERS = ("failing_sweeps", "branches", "branch_populations", "growth", "upgrade", "searches", "heuristics")


class Outcome(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    UNDECIDED = "undecided"


class VerdictRun(GenerationsSimulation):
    """A project with the default gate on equal machines, whose first model is `elo` stronger than the champion."""

    def __init__(self, node_count: int, seed: int, elo: int, *, is_gated: bool) -> None:
        workload = build_project(node_count, START_S)
        gate = replace(workload.config.gate, promote="test" if is_gated else "always", rating_games=0, watch_games=0)
        super().__init__(dataclasses.replace(workload, config=replace(workload.config, gate=gate)), seed, 0)
        self.keep_policies(*(name for name in self.policies if name not in IDLE_CONTROLLERS))
        self.draw_elo_gain = lambda training_jobs: elo
        self._elo = elo
        self._dice = np.random.default_rng((node_count, seed, elo, is_gated))
        for _ in range(node_count):
            self.add_machine(FAST)
        # The scheduler prefers some of the equal nodes, so the dishonest node takes each position in turn.
        self._dishonest_node = self.names[seed % node_count]
        self.set_speed(DISHONEST_SPEEDS[seed // node_count % len(DISHONEST_SPEEDS)], self._dishonest_node)
        self.apply(ResumeConfig(KEY, (NewLimit(LimitKind.GENERATIONS, 1),)))
        self.run_until(lambda: len(self.truths) == 2)
        self._old_model, self._new_model = self.truths

    def run_gating_test(self) -> Outcome:
        outcomes = {"champion": Outcome.PASSED, "rejected": Outcome.FAILED}
        self._run_test(lambda: self.state.models[self._new_model].status in outcomes)
        return outcomes.get(self.state.models[self._new_model].status, Outcome.UNDECIDED)

    def run_ab_test(self) -> Outcome:
        gate = self.state.configs()[KEY].gate
        players = tuple(f"{model}@{gate.harness}" for model in (self._new_model, self._old_model))
        self.apply(StartPlan2("test", KEY, Format.SEQUENTIAL, players, 10_000, sprt=OneSidedSprt(0, 1_000 * ELO1)))
        self._run_test(lambda: self.state.plans["test"].status != "running")
        outcomes = dict(zip(players, (Outcome.PASSED, Outcome.FAILED), strict=True))
        return outcomes.get(self.state.plans["test"].winner, Outcome.UNDECIDED)

    def _run_test(self, is_decided: Callable[[], bool]) -> None:
        end_s = self.elapsed_s + MAX_TEST_S
        while not is_decided() and self.elapsed_s < end_s:
            self.step()
            if not self._started_jobs and not is_decided():
                # Only a timeout could change an idle cluster, so the controllers need not watch every step.
                for _ in range(IDLE_STEPS):
                    self.send_heartbeats(step_ms=MAX_STEP_S * 1_000)
                self.elapsed_s += IDLE_STEPS * MAX_STEP_S
                self.step()

    def _match(self, job: Job) -> CompleteJob:
        params = self.state.work[job.work].spec.params
        names, pairs = (params["participant_a"], params["participant_b"]), int(params["groups"])
        elo = self._elo
        if job.peer == self._dishonest_node:
            elo = -BIAS_ELO if self._elo >= ELO1 else BIAS_ELO
        histogram = draw_pairs(self._dice, elo if names[0].startswith(self._new_model) else -elo, DECISIVE_SHARE, pairs)
        result = MatchResult(*names, tally_pairs(histogram), histogram)
        return CompleteJob(job.job, job.fence, counts={"games": 2 * pairs, "groups": pairs}, match=result)


def measure_promotion_delay_s(workload: Workload, node_count: int, seed: int, generations: int, gain_elo: int) -> float:
    """Return the mean time from the creation of a model to its promotion, on honest nodes."""
    run = GenerationsSimulation(workload, seed, scatter_elo=0)
    run.keep_policies(*(name for name in run.policies if name not in IDLE_CONTROLLERS))
    run.draw_elo_gain = lambda training_jobs: gain_elo
    for _ in range(node_count):
        run.add_machine(FAST)
    run.run_generations(generations)
    champions = [run.state.models[digest] for digest in queries.champion_history(run.state, KEY)]
    return fmean(model.promoted_at_ms - model.created_at_ms for model in champions if model.generation) / 1_000
