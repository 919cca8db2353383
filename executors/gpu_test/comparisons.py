"""Compares the results of a step on a GPU with those on the CPU.

A GPU rounds differently, so a search soon chooses another move, and its games differ from the CPU's. Only quantities
that rounding hardly changes are compared. `python -m tests.bench.gpu_tolerances` measures how much it changes them.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass

import numpy as np

from executors.gpu_test.records import Comparison
from executors.workloads.games.base import Array

#: The results of one step, by name.
Results = Mapping[str, Array]


def measure_largest_difference(expected: Array, actual: Array) -> float:
    return float(np.abs(actual - expected).max())


def measure_relative_distance(expected: Array, actual: Array) -> float:
    return float(np.linalg.norm(actual - expected) / np.linalg.norm(expected))


@dataclass(frozen=True, slots=True)
class Tolerance:
    """How far a result on a GPU may be from the result on the CPU."""

    limit: float
    measure: Callable[[Array, Array], float] = measure_largest_difference


#: By step and result. Each limit is at least three times the largest difference that rounding caused with CPU kernels:
#: policy 0.019, value 0.0084, gradient 0.029, mixed_gradient 0.088, losses 0.001, weight_change 0.19, adamw_change 0
#: and score 0.030. Training was measured in bfloat16 with torch 2.16, for 6 seeds of the OpenSpiel network and 11 of
#: the Connect Four network. The float32 gradient, with TF32 operands, and the other steps had 12 and 24 seeds.
TOLERANCES = {
    "inference": {"policy": Tolerance(0.06), "value": Tolerance(0.03)},
    "selfplay": {"games": Tolerance(0), "legal_games": Tolerance(0)},
    "training": {
        "gradient": Tolerance(0.1, measure_relative_distance),
        "mixed_gradient": Tolerance(0.3, measure_relative_distance),
        "policy_loss": Tolerance(0.005),
        "value_loss": Tolerance(0.005),
        "weight_change": Tolerance(0.6, measure_relative_distance),
        "adamw_change": Tolerance(0.01, measure_relative_distance),
    },
    "evaluation": {"games": Tolerance(0), "score": Tolerance(0.1)},
}


def compare_results(step: str, cpu_results: Results, gpu_results: Results) -> tuple[Comparison, ...]:
    """Return a comparison for each result of a step."""
    comparisons = []
    for name, tolerance in TOLERANCES[step].items():
        expected, actual = cpu_results[name], gpu_results[name]
        difference = _keep_if_finite(tolerance.measure(expected, actual))
        passed = difference is not None and difference <= tolerance.limit
        values = [_keep_if_finite(float(result)) if result.ndim == 0 else None for result in (expected, actual)]
        comparisons.append(Comparison(name, difference, tolerance.limit, passed, *values))
    return tuple(comparisons)


def _keep_if_finite(number: float) -> float | None:
    return number if math.isfinite(number) else None
