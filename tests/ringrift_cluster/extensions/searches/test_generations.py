"""Searches in simulated time, with the real controllers and optimizer on simulated machines."""

from __future__ import annotations

import io
import math
import random
import zlib
from collections.abc import Callable, Sequence
from itertools import pairwise

import numpy as np
import pytest
from cmaes import CatCMAwM
from msgspec.structs import replace

from executors.jobs.search_messages import (
    CandidatesRequest,
    CandidatesResponse,
    decode_message_chunks,
    encode_message_chunks,
)
from executors.workloads.cma_es import answer
from ringrift_cluster.controllers.search_items import TEMPLATE
from ringrift_cluster.extensions.searches.generations import advance_parameter_searches
from statemachine import snapshot_format
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.searches import StartSearch, TellCandidate
from statemachine.commands.work import AddWork, CancelWork
from statemachine.errors import Done
from statemachine.experiments.searches import FAILED
from statemachine.generated_ids import build_search_item_id
from statemachine.schema.jobs import Job
from statemachine.schema.searches import Search
from statemachine.types import Dimension
from tests.support import fleet
from tests.support.messages import numbers_in
from tests.support.state_machine import change_setting, define_template

Function = Callable[[Sequence[float]], float]


def sphere(x: Sequence[float]) -> float:
    return sum((one - 0.3) ** 2 for one in x)


def rosenbrock(x: Sequence[float]) -> float:
    return sum(100 * (b - a * a) ** 2 + (1 - a) ** 2 for a, b in pairwise(x))


def noisy(x: Sequence[float]) -> float:
    """Evaluate the sphere function with up to 5 % noise that is deterministic for each point."""
    return sphere(x) * (1 + zlib.crc32(repr(x).encode()) / 2**32 / 20)


def alone(function: Function, dimensions: int, target: float, seed: int) -> tuple[int, float]:
    """Run the optimizer library directly, and return its number of evaluations and best value."""
    optimizer = CatCMAwM(
        x_space=[[0.0, 1.0]] * dimensions, mean=np.full(dimensions, 0.5), sigma=0.25, cov=np.eye(dimensions)
    )
    evaluations, best = 0, math.inf
    for generation in range(1, 1_000):
        optimizer.reseed_rng(seed + generation)
        asked = [optimizer.ask() for _ in range(optimizer.population_size)]
        told = [(one, function([-2 + 4 * at for at in one.x.tolist()])) for one in asked]
        evaluations += len(told)
        best = min(best, *(value for _, value in told))
        if best <= target:
            return evaluations, best
        optimizer.tell(told)
    raise AssertionError("the library found nothing")


class Searching(fleet.Fleet):
    """A fleet that evaluates candidates with a function of x0, x1 and so on."""

    def __init__(self, function: Function, **search: object) -> None:
        super().__init__(peers=2, slots=8)
        self.function = function
        # Disabling the training pipelines saves most of the test's run time.
        idle = [
            change_setting(f"config/{key}", replace(one, enabled=False)) for key, one in self.state.configs().items()
        ]
        self.apply(define_template("probe"), *idle)
        evaluation = AddWork("any", "search", template="probe", priority=90, params={"games": "5"})
        space = search.pop("space", None) or tuple(Dimension(f"x{n}", "-2", "2") for n in range(3))
        (done,) = self.apply(StartSearch("s", space, evaluation, "loss", **search))  # type: ignore[arg-type]
        assert isinstance(done, Done), done

    @property
    def search(self) -> Search:
        return self.state.searches["s"]

    def result(self, job: Job) -> CompleteJob:
        spec = self.state.work[job.work].spec
        if spec.template == TEMPLATE:
            found = answer(decode_message_chunks(spec.params, CandidatesRequest))
            return CompleteJob(job.job, job.fence, {"candidates": len(found.candidates)}, encode_message_chunks(found))
        if spec.template != "probe":
            return super().result(job)
        assert spec.params["games"] == "5"
        value = self.function([float(spec.params[f"x{n}"]) for n in range(len(spec.params) - 1)])
        return CompleteJob(job.job, job.fence, metrics={"loss": repr(value)})

    def run(self, turns: int = 2_000) -> Search:
        while self.search.status == "running":
            self.run_round()
            turns -= 1
            assert turns, f"it does not end: {self.search}"
        return self.search


class Troubled(Searching):
    """A fleet with repeated leader failovers, in which decisions are lost or repeated by the next leader."""

    rng = random.Random(5)

    def run_policies(self, step_ms: int = 100) -> int:
        if self.rng.random() < 0.7:
            return super().run_policies(step_ms)
        if self.rng.random() < 0.5:
            # The next leader begins with a snapshot.
            frozen = snapshot_format.freeze_state(self.machine)
            file = io.BytesIO()
            snapshot_format.write(frozen, snapshot_format.build_header(frozen, "test", ("a",)), file)
            file.seek(0)
            self.machine = snapshot_format.read_snapshot_stream(file)[1]
            return 0
        commands = advance_parameter_searches(self.state)
        if commands:
            self.apply(*commands)
            self.apply(*commands)
        return len(commands)

    def finish_job(self, job: Job) -> list:
        if self.rng.random() < 0.2:
            return self.apply(FailJob(job.job, job.fence, "lost", "its node is gone"))
        return super().finish_job(job)


@pytest.mark.system
@pytest.mark.parametrize(
    ("function", "target"),
    [
        (sphere, 1e-3),
        pytest.param(rosenbrock, 1e-2, marks=pytest.mark.long("simulate-sprt")),
        pytest.param(noisy, 1e-3, marks=pytest.mark.long("simulate-sprt")),
    ],
)
def test_a_search_matches_the_plain_optimizer_despite_failovers(function, target):
    expected = alone(function, 3, target, seed=7)
    for kind in (Searching, Troubled):
        row = kind(function, target=str(target), seed=7, generations=1_000).run()
        assert row.status == "completed"
        assert str(target) in row.reason
        # The last generation ends with the value that reaches the target.
        assert expected[0] - len(row.values) < row.evaluations <= expected[0]
        assert float(row.best.value) <= target
        assert math.isclose(function([float(x) for x in row.best.candidate]), float(row.best.value))


def test_a_search_ends_when_its_generations_are_over_or_bring_nothing():
    row = Searching(sphere, generations=3).run()
    assert (row.status, row.generation, numbers_in(row.reason)) == ("completed", 3, {3})
    row = Searching(lambda x: 1.0, patience=4).run()
    assert (row.status, row.generation, numbers_in(row.reason)) == ("completed", 5, {4})


@pytest.mark.system
def test_a_search_ends_when_its_optimizer_expects_nothing_better():
    row = Searching(sphere, space=(Dimension("x0", "0", "1"),), generations=1_000).run()
    assert row.status == "completed"
    assert row.generation < 1_000
    assert row.spec.patience == 0 or row.generation - row.best.generation < row.spec.patience
    assert float(row.best.value) < 1e-12


def test_a_generation_moves_on_without_its_slowest_candidates():
    search = Searching(sphere, population=6, spare=2, generations=2)
    while not search.search.values:
        search.run_round()
    slow = [build_search_item_id("s", 1, number) for number in (0, 5)]
    while search.search.generation == 1:
        search.run_policies()
        for job in search.list_live_jobs():
            if job.work not in slow:
                search.finish_job(job)
        search.send_heartbeats()
    assert {search.state.work[name].status for name in slow} == {"cancelled"}
    assert search.run().status == "completed"


def test_candidates_whose_evaluation_fails_count_as_the_worst():
    def fragile(x: Sequence[float]) -> float:
        return math.nan if x[0] > 1 else sphere(x)

    row = Searching(fragile, target="0.01", generations=200).run()
    assert row.status == "completed"
    assert row.failures > 0
    assert float(row.best.value) <= 0.01


def test_a_search_fails_when_most_of_its_evaluations_do():
    row = Searching(lambda x: math.inf).run()
    assert (row.status, row.generation) == ("failed", 1)
    assert (row.failures, 7 in numbers_in(row.reason)) == (7, True)
    assert all(value in row.reason for value in ("loss", "inf"))


def test_a_search_says_which_measures_its_evaluations_report():
    search = Searching(sphere)
    search.result = lambda job: (  # type: ignore[method-assign]
        CompleteJob(job.job, job.fence, {"games": 5})
        if search.state.work[job.work].spec.template == "probe"
        else Searching.result(search, job)
    )
    row = search.run()
    assert row.status == "failed"
    assert all(measure in row.reason for measure in ("loss", "games"))


def test_a_search_fails_when_its_optimizer_cannot_answer():
    search = Searching(sphere)
    search.result = lambda job: (  # type: ignore[method-assign]
        CompleteJob(job.job, job.fence, metrics={"part-000": "{"})
        if search.state.work[job.work].spec.template == TEMPLATE
        else Searching.result(search, job)
    )
    row = search.run()
    assert (row.status, "search/s/1/ask" in row.reason) == ("failed", True)
    search = Searching(sphere)
    search.run_policies()
    search.apply(CancelWork("search/s/1/ask", "by hand"))
    row = search.run()
    assert row.status == "failed"
    assert all(value in row.reason for value in ("search/s/1/ask", "cancelled", "by hand"))


def test_candidates_may_be_evaluated_outside():
    search = Searching(sphere)
    search.apply(StartSearch("desk", (Dimension("x", "0", "1"),), generations=2))
    while search.state.searches["desk"].status == "running":
        search.run_round()
        row = search.state.searches["desk"]
        for number, value in enumerate(row.values):
            if not value:
                search.apply(TellCandidate("desk", row.generation, number, row.candidates[number][0]))
    row = search.state.searches["desk"]
    assert (row.evaluations, row.best.value) == (8, row.best.candidate[0])
    assert not [name for name in search.state.work if name.startswith("search/desk/") and not name.endswith("ask")]


def test_the_failure_value_is_not_a_number():
    with pytest.raises(ValueError):
        float(FAILED)


@pytest.mark.parametrize("candidate", [("1; true", "fast"), ("--other", "fast"), ("0.5", "/bin/true")])
def test_values_outside_the_search_space_never_become_parameters(candidate: tuple[str, str]):
    class Misreporting(Searching):
        def result(self, job: Job) -> CompleteJob:
            response = CandidatesResponse((candidate,), "state", False)
            return CompleteJob(job.job, job.fence, {"candidates": 1}, encode_message_chunks(response))

    searching = Misreporting(sphere, space=(Dimension("x0", "0", "1"), Dimension("x1", choices=("fast", "slow"))))
    assert (searching.run().status, searching.search.generation) == ("failed", 0)
    assert not any(item.spec.template == "probe" for item in searching.state.work.values())
