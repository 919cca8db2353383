"""Solves sparse symmetric positive definite systems. The node process does not depend on NumPy."""

from __future__ import annotations

from array import array
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from heapq import heapify, heappop, heappush

#: An eliminated matrix row: its index, its pivot, and its multiplier for each row that is eliminated later.
Factor = tuple[int, float, list[tuple[int, float]]]


class Factors:
    """A factorized matrix. Flat arrays need a fraction of the memory of tuples, and no garbage collection."""

    def __init__(self) -> None:
        self._indices = array("i")
        self._pivots = array("d")
        #: The position of each factor's first entry in the next two arrays, and the end of the last factor.
        self._starts = array("i", [0])
        self.later_indices = array("i")
        self._multipliers = array("d")

    def append(self, factor: Factor) -> None:
        k, pivot, multipliers = factor
        self._indices.append(k)
        self._pivots.append(pivot)
        for j, multiplier in multipliers:
            self.later_indices.append(j)
            self._multipliers.append(multiplier)
        self._starts.append(len(self._multipliers))

    def extend(self, factors: Iterable[Factor]) -> None:
        for factor in factors:
            self.append(factor)

    def __iter__(self) -> Iterator[Factor]:
        return map(self._unpack_factor, range(len(self._indices)))

    def __reversed__(self) -> Iterator[Factor]:
        return map(self._unpack_factor, reversed(range(len(self._indices))))

    def _unpack_factor(self, position: int) -> Factor:
        entries = range(self._starts[position], self._starts[position + 1])
        multipliers = [(self.later_indices[entry], self._multipliers[entry]) for entry in entries]
        return self._indices[position], self._pivots[position], multipliers


def factorize_matrix(rows: dict[int, dict[int, float]]) -> Factors:
    """Factorize a sparse symmetric positive definite matrix by Gaussian elimination. This consumes `rows`.

    The row with the fewest entries is eliminated first. Most models have played only one or two champions, so there is
    almost no fill-in, and hundreds of models take milliseconds.
    """
    # One integer for the size and the index of a row takes half the memory of a pair.
    stride = max(rows, default=0) + 1
    queue = [len(row) * stride + k for k, row in rows.items()]
    heapify(queue)
    factors = Factors()
    while queue:
        size, k = divmod(heappop(queue), stride)
        if k not in rows or len(rows[k]) != size:
            continue  # Stale heap entry: the row was eliminated or its size changed.
        row = rows.pop(k)
        pivot = row.pop(k)
        multipliers = [(j, x / pivot) for j, x in row.items()]
        for j, multiplier in multipliers:
            other_row = rows[j]
            del other_row[k]
            for i, x in row.items():
                other_row[i] = other_row.get(i, 0.0) - multiplier * x
            heappush(queue, len(other_row) * stride + j)
        factors.append((k, pivot, multipliers))
    return factors


def solve_factorized_system(factors: Factors, right: Mapping[int, float]) -> dict[int, float]:
    """Solve the factorized system for one right-hand side."""
    solution = dict(right)
    for k, _, multipliers in factors:
        for j, multiplier in multipliers:
            solution[j] -= multiplier * solution[k]
    for k, pivot, multipliers in reversed(factors):
        solution[k] = solution[k] / pivot - sum(multiplier * solution[j] for j, multiplier in multipliers)
    return solution


def compute_inverse_diagonal(factors: Factors) -> dict[int, float]:
    """Return the diagonal of the inverse matrix, using Takahashi's recursion.

    Rows are processed in reverse elimination order. Each row needs only the entries between rows that were eliminated
    after it, and those entries have already been computed. A row is freed after its last use.
    """
    diagonal = {}
    remaining_uses = Counter(factors.later_indices)
    inverse: dict[int, dict[int, float]] = {}
    for k, pivot, multipliers in reversed(factors):
        row = {}
        for i, _ in multipliers:
            inverse_row = inverse[i]
            row[i] = -sum(
                [multiplier * (inverse_row[j] if j in inverse_row else inverse[j][i]) for j, multiplier in multipliers]
            )
        diagonal[k] = row[k] = 1 / pivot - sum([multiplier * row[j] for j, multiplier in multipliers])
        inverse[k] = row
        for j in row:
            remaining_uses[j] -= j != k
            if not remaining_uses[j]:
                del inverse[j]
    return diagonal
