"""The CMA-ES optimizer for parameter searches, tested as a function and as a program."""

from __future__ import annotations

import json
import math
from pathlib import Path

import pytest

from executors.jobs.search_messages import (
    CHUNK_CHARS,
    CandidatesRequest,
    CandidatesResponse,
    decode_message_chunks,
    encode_message_chunks,
)
from executors.workloads import cma_es
from executors.workloads.contract import StopSignal, WorkloadError
from statemachine.commands import encode_command
from statemachine.commands.base import MAX_COMMAND_BYTES
from statemachine.commands.searches import BeginGeneration, StartOptionSearch, StartSearch
from statemachine.experiments.searches import FAILED, MAX_NUMBERS
from statemachine.types import Dimension

MIXED = (
    Dimension("rate", "1e-5", "0.1", log=True, start="0.001"),
    Dimension("blocks", "1", "12", integer=True),
    Dimension("width", "16", "4096", integer=True, log=True),
    Dimension("engine", choices=("a", "b", "c")),
)


def found(search: StartSearch, cost, generations: int) -> tuple[float, tuple[str, ...]]:
    """Return the best candidate after the given number of generations."""
    question, best = CandidatesRequest(search, 1), (math.inf, ())
    for generation in range(2, generations + 2):
        answer = cma_es.answer(question)
        values = [cost(one) for one in answer.candidates]
        best = min([best, *zip(values, answer.candidates, strict=True)])
        question = CandidatesRequest(search, generation, answer.optimizer, tuple(map(repr, values)))
    return best


@pytest.mark.system
def test_numbers_integers_and_choices_are_searched_together():
    def cost(one: tuple[str, ...]) -> float:
        rate, blocks, width, engine = one
        far = (math.log10(float(rate)) + 3.5) ** 2 + (int(blocks) - 7) ** 2 / 10 + math.log2(int(width) / 128) ** 2
        return far + (engine != "b")

    value, best = found(StartSearch("s", MIXED), cost, 60)
    assert value < 1e-3
    assert (best[1], best[3]) == ("7", "b")
    assert 120 <= int(best[2]) <= 136


def test_candidates_stay_between_their_bounds_and_are_near_the_start_at_first():
    search = StartSearch("s", MIXED, population=100, sigma_milli=10)
    for rate, blocks, width, engine in cma_es.answer(CandidatesRequest(search, 1)).candidates:
        assert 0.0005 < float(rate) < 0.002
        assert 1 <= int(blocks) <= 12
        assert 16 <= int(width) <= 4096
        assert engine in ("a", "b", "c")


@pytest.mark.parametrize("space", [MIXED[3:], MIXED[1:2], MIXED[:1]])
def test_a_space_may_have_one_kind_of_parameter(space: tuple[Dimension, ...]):
    value, _ = found(StartSearch("s", space), lambda one: float(one[0] not in ("b", "7") and one[0][:3] != "0.0"), 20)
    assert value == 0


def test_same_request_gives_the_same_response():
    search = StartSearch("s", MIXED, seed=3)
    first = cma_es.answer(CandidatesRequest(search, 1))
    assert first.candidates == cma_es.answer(CandidatesRequest(search, 1)).candidates
    assert first.candidates != cma_es.answer(CandidatesRequest(StartSearch("s", MIXED, seed=4), 1)).candidates
    second = CandidatesRequest(search, 2, first.optimizer, tuple(map(str, range(len(first.candidates)))))
    assert cma_es.answer(second).candidates == cma_es.answer(second).candidates


def test_failed_candidates_are_the_worst_and_unknown_ones_do_not_count():
    assert cma_es._results_to_costs(("1", FAILED, "", "3"), maximize=False) == [1.0, 5.0, None, 3.0]
    assert cma_es._results_to_costs(("1", FAILED, "3"), maximize=True) == [-1.0, 1.0, -3.0]
    assert cma_es._results_to_costs((FAILED, FAILED), maximize=False) == [0.0, 0.0]


def test_the_compact_state_of_a_large_search_gives_the_same_candidates(monkeypatch: pytest.MonkeyPatch):
    search = StartSearch("s", tuple(Dimension(f"x{n}", "-1", "1") for n in range(5)))

    def cost(candidate: tuple[str, ...]) -> float:
        return sum(weight * float(value) ** 2 for weight, value in enumerate(candidate, 1))

    full_state_value, _ = found(search, cost, 8)
    monkeypatch.setattr(cma_es, "MAX_DIMENSIONS", 4)
    assert found(search, cost, 8)[0] == pytest.approx(full_state_value)


@pytest.mark.parametrize(("kind", "size"), [(StartSearch, 64), (StartOptionSearch, 128)])
def test_the_largest_search_fits_into_the_log(kind: type[StartSearch], size: int):
    space = tuple(Dimension(f"parameter-{n}", "-1000000", "1000000") for n in range(size))
    search = kind("s", space, population=MAX_NUMBERS // size)
    answer = cma_es.answer(CandidatesRequest(search, 1))
    values = tuple(repr(float(one[0])) for one in answer.candidates)
    question = CandidatesRequest(search, 2, answer.optimizer, values)
    answer = cma_es.answer(question)
    command = BeginGeneration("s", 2, answer.candidates, answer.optimizer)
    assert len(encode_command(command)) < MAX_COMMAND_BYTES
    pieces = encode_message_chunks(question)
    assert len(pieces) <= 128
    assert max(map(len, pieces.values())) <= CHUNK_CHARS
    assert decode_message_chunks(pieces, CandidatesRequest) == question
    assert sum(map(len, encode_message_chunks(answer).values())) < MAX_COMMAND_BYTES - 10_000


def test_the_program_reads_its_question_and_writes_its_answer(tmp_path: Path):
    question = CandidatesRequest(StartSearch("s", MIXED), 1)
    (tmp_path / "spec.json").write_text(json.dumps({"params": encode_message_chunks(question)}))
    assert cma_es.main(["--job-dir", str(tmp_path)], StopSignal()) == 0
    result = json.loads((tmp_path / "result.json").read_text())
    assert decode_message_chunks(result["metrics"], CandidatesResponse) == cma_es.answer(question)
    assert result["counts"] == {"candidates": 8}


def test_program_reports_a_missing_request(tmp_path: Path):
    (tmp_path / "spec.json").write_text('{"params": {}}')
    with pytest.raises(WorkloadError):
        cma_es.main(["--job-dir", str(tmp_path)], StopSignal())
    assert not (tmp_path / "result.json").exists()


@pytest.mark.system
@pytest.mark.parametrize("space", [MIXED, MIXED[3:], MIXED[1:2], MIXED[::-1]], ids=["mixed", "choice", "int", "back"])
def test_the_mean_approaches_the_optimum_in_every_kind_of_dimension(space: tuple[Dimension, ...]) -> None:
    optimum = {"rate": 0.01, "blocks": 12, "width": 200}

    def compute_distance(dimension: Dimension, value: str) -> float:
        return float(value != "b") if dimension.choices else abs(math.log(float(value) / optimum[dimension.name]))

    search = StartSearch("s", space, population=12)
    request = CandidatesRequest(search, 1)
    for generation in range(2, 40):
        response = cma_es.answer(request)
        values = tuple(
            repr(sum(map(compute_distance, space, candidate, strict=False))) for candidate in response.candidates
        )
        request = CandidatesRequest(search, generation, response.optimizer, values)
    assert max(map(compute_distance, space, response.mean, strict=False)) < 0.05
