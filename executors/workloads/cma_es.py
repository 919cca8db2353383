"""Choose the next candidates of a search by CMA-ES: ``python -m executors.workloads.cma_es``.

The question is in the parameters of the work item, the answer in its metrics. The optimizer works on the unit cube: a
parameter's range, or that of its logarithm, is 0 to 1. It handles numbers, integers and choices together (CatCMA with
Margin of the library ``cmaes``).
"""

from __future__ import annotations

import base64
import json
import math
from collections.abc import Sequence
from decimal import Decimal
from typing import Any

import msgspec
import numpy as np
from cmaes import CatCMAwM

from executors.engines.heuristic_weights import FILE
from executors.jobs import search_messages
from executors.jobs.search_messages import Candidates, Question
from executors.storage.durable_files import write_atomically
from executors.workloads.contract import (
    EXIT_OK,
    Arguments,
    Job,
    StopSignal,
    WorkloadError,
    read_bounded,
    run,
)
from statemachine.commands.searches import StartSearch
from statemachine.experiments.searches import FAILED
from statemachine.schema.artifacts import HEURISTIC
from statemachine.types import Dimension

#: an integer with more values is searched like any number, and rounded
MAX_STEPS = 1_000
MAX_SPEC_BYTES = 4 << 20


def place(one: Dimension, value: float) -> float:
    """Where a value lies between its bounds, from 0 to 1."""
    low, high = float(one.low), float(one.high)
    return math.log(value / low) / math.log(high / low) if one.log else (value - low) / (high - low)


def text_at(one: Dimension, at: float) -> str:
    """The value at a place, as the parameter of a program."""
    low, high = float(one.low), float(one.high)
    value = low * (high / low) ** at if one.log else low + (high - low) * at
    value = min(max(value, low), high)
    return str(round(value)) if one.integer else repr(value)


class Cube:
    """The space of a search as the optimizer sees it."""

    def __init__(self, search: StartSearch) -> None:
        self.search = search
        chosen = [one for one in search.space if one.choices]
        whole = [one for one in search.space if one.integer and Decimal(one.high) - Decimal(one.low) < MAX_STEPS]
        self.chosen, self.whole = chosen, whole
        self.metrics = [one for one in search.space if one not in chosen and one not in whole]

    def optimizer(self) -> Any:
        """A new optimizer at the start of the search."""
        search = self.search
        measured = [*self.metrics, *self.whole]
        mean = np.array([place(one, float(one.start)) if one.start else 0.5 for one in measured])
        steps = [
            [place(one, value) for value in range(int(Decimal(one.low)), int(Decimal(one.high)) + 1)]
            for one in self.whole
        ]
        return CatCMAwM(
            x_space=[[0.0, 1.0]] * len(self.metrics) or None,
            z_space=steps or None,
            c_space=[len(one.choices) for one in self.chosen] or None,
            population_size=search.population or None,
            mean=mean if measured else None,
            sigma=search.sigma_milli / 1000,
            cov=np.eye(len(measured)) if measured else None,
        )

    def candidate(self, solution: Any) -> tuple[str, ...]:
        """The parameters of a solution, in the order of the space."""
        found = {one.name: text_at(one, at) for one, at in zip(self.metrics, _listed(solution.x), strict=True)}
        found |= {one.name: text_at(one, at) for one, at in zip(self.whole, _listed(solution.z), strict=True)}
        found |= {
            one.name: one.choices[at.index(True)] for one, at in zip(self.chosen, _listed(solution.c), strict=True)
        }
        return tuple(found[one.name] for one in self.search.space)


def _listed(values: Any) -> list[Any]:
    return [] if values is None else values.tolist()


def answer(question: Question) -> Candidates:
    """The candidates after the values of the last generation."""
    search = question.search
    cube = Cube(search)
    optimizer = cube.optimizer()
    over = False
    if question.optimizer:
        solutions = _restore(optimizer, question.optimizer)
        told = list(zip(solutions, _costs(question.values, search.maximize), strict=True))
        _tell(optimizer, [(one, cost) for one, cost in told if cost is not None][: optimizer.population_size])
        over = bool(cube.metrics or cube.whole) and bool(optimizer.should_stop())
    optimizer.reseed_rng((search.seed + question.generation) % 2**32)
    asked = [optimizer.ask() for _ in range(optimizer.population_size + search.spare)]
    return Candidates(tuple(map(cube.candidate, asked)), _saved(cube.optimizer(), optimizer, asked), over)


def _tell(optimizer: Any, told: list[tuple[Any, float]]) -> None:
    costs = sorted(cost for _, cost in told)
    if costs[len(costs) // 4] == costs[3 * len(costs) // 4] and getattr(optimizer, "_iqhist_values", None) == []:
        # The library takes the median of the spreads so far, and does not expect that there is none.
        optimizer._iqhist_values = [0.0]
    optimizer.tell(told)


def _costs(values: Sequence[str], maximize: bool) -> list[float | None]:
    """Values to minimise: a failed candidate is worse than all others, an unknown one is None."""
    sign = -1.0 if maximize else 1.0
    known = [sign * float(text) for text in values if text not in ("", FAILED)] or [0.0]
    worse = 2 * max(known) - min(known)
    return [None if not text else worse if text == FAILED else sign * float(text) for text in values]


def _saved(fresh: Any, optimizer: Any, asked: Sequence[Any]) -> str:
    """All in which an optimizer differs from a new one, and what it asked; exact to the last bit."""
    before = vars(fresh)
    changed = {
        name: _packed(value)
        for name, value in vars(optimizer).items()
        if name != "_rng" and not np.array_equal(value, before[name])
    }
    raw = [[None if part is None else _packed(part) for part in (one.c, one._v_raw)] for one in asked]
    return json.dumps([changed, raw], separators=(",", ":"))


def _restore(fresh: Any, text: str) -> list[Any]:
    """Make a new optimizer the saved one; returns the solutions that it asked for."""
    changed, raw = json.loads(text)
    for name, value in changed.items():
        found = _unpacked(value)
        before = getattr(fresh, name)
        if isinstance(before, np.ndarray):
            found = found.astype(before.dtype)
        elif isinstance(before, list):
            found = found.tolist()
        setattr(fresh, name, found)
    return [
        CatCMAwM.Solution(
            c=None if c is None else _unpacked(c).astype(bool), _v_raw=None if v is None else _unpacked(v)
        )
        for c, v in raw
    ]


def _packed(value: Any) -> Any:
    """A number as it is, an array with its shape."""
    if np.ndim(value) == 0:
        return value.item() if isinstance(value, np.generic) else value
    array = np.asarray(value, "<f8")
    return [array.shape, base64.b64encode(array.tobytes()).decode()]


def _unpacked(value: Any) -> Any:
    if not isinstance(value, list):
        return value
    shape, data = value
    return np.frombuffer(base64.b64decode(data), "<f8").reshape(shape).copy()


def main(arguments: Sequence[str], stop: StopSignal) -> int:
    """Answer the question of the work item, or write the best weights of a heuristic into a file."""
    chosen = Arguments("ask", "Choose the next candidates of a search.").parse_args(arguments)
    job = Job.open(chosen.job_dir)
    try:
        params = msgspec.json.decode(read_bounded(job.folder / "spec.json", MAX_SPEC_BYTES, "item"))["params"]
        if text := params.get(FILE):
            write_atomically(job.out / FILE, text.encode())
            job.finish({"counts": {"candidates": 1}, "outputs": [{"path": FILE, "kind": HEURISTIC}]})
            return EXIT_OK
        question = search_messages.join(params, Question)
    except (ValueError, KeyError, TypeError) as error:
        raise WorkloadError(f"The item asks nothing that is understood: {error}.") from error
    found = answer(question)
    job.finish({"counts": {"candidates": len(found.candidates)}, "metrics": search_messages.split(found)})
    return EXIT_OK


if __name__ == "__main__":
    run(main)
