"""Checks whether the operations on one key are linearizable.

Uses the search of Wing and Gong ("Testing and verifying concurrent objects", 1993): choose an operation that started
before every remaining operation finished, validate its response against the model, and backtrack at a dead end. Lowe's
memoization ("Testing for linearizability", 2017) visits each pair of operation set and state only once.
"""

from __future__ import annotations

import math
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol

from tests.system.nemesis.history import Op

#: A key whose search needs more states than this is reported as undecided.
MAX_STATES = 1_000_000


class Model[S: Hashable](Protocol):
    """The sequential specification of one key."""

    @property
    def initial(self) -> S: ...

    def step(self, state: S, op: Op, earliest: float, latest: float) -> Iterable[S]:
        """Return the possible states after `op`, or no states if its response is inconsistent with `state`.

        The operation takes effect within [earliest, latest] (seconds). An operation without a response can lead to
        several states.
        """


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of a check. `order` is a linearization if one exists, otherwise the longest valid prefix found."""

    ok: bool
    states: int
    order: tuple[Op, ...]
    reason: str = ""


def check[S: Hashable](ops: Sequence[Op], model: Model[S], max_states: int = MAX_STATES) -> Verdict:
    """Check the operations on one key. Operations without a response may take effect later or never."""
    ops = sorted(ops, key=lambda op: op.invoked_at)
    every = (1 << len(ops)) - 1
    needed = sum(1 << n for n, op in enumerate(ops) if op.returned_at < math.inf)
    seen: set[tuple[int, S]] = set()
    stack: list[tuple[int, S, tuple[int, ...]]] = [(0, model.initial, ())]
    best: tuple[int, ...] = ()
    best_state = model.initial
    while stack:
        done, state, path = stack.pop()
        if done & needed == needed:
            return Verdict(True, len(seen), tuple(ops[n] for n in path))
        if (done, state) in seen:
            continue
        seen.add((done, state))
        if len(seen) > max_states:
            return Verdict(False, len(seen), tuple(ops[n] for n in best), f"undecided after {max_states} states")
        if len(path) > len(best):
            best, best_state = path, state
        next_ops, latest = _next(ops, every & ~done)
        # Operations are sorted by start time, so the highest bit is the latest start. The next operation takes effect
        # after that time.
        newest = ops[done.bit_length() - 1].invoked_at if done else -math.inf
        able = {n if op.returned_at < math.inf else _unanswered(op): (n, op) for n, op in reversed(next_ops)}
        for n, op in sorted(able.values(), key=lambda entry: -entry[1].returned_at):
            stack.extend(
                (done | 1 << n, after, (*path, n))
                for after in model.step(state, op, max(newest, op.invoked_at), latest)
                # An operation with no response and no effect is equivalent to one that never ran, so it is skipped.
                if op.returned_at < math.inf or after != state
            )
    taken = set(best)
    left = [op for n, op in enumerate(ops) if n not in taken and op.returned_at < math.inf]
    first = min(left, key=lambda op: op.returned_at)
    return Verdict(
        False,
        len(seen),
        tuple(ops[n] for n in best),
        f"nothing explains [{first}] after {len(best)} ops at {best_state}",
    )


def _next(ops: Sequence[Op], left: int) -> tuple[list[tuple[int, Op]], float]:
    """Return the candidates for the next operation among the bits in `left`, and the latest time it can take effect.

    That time is the earliest response among the remaining operations. Operations are sorted by start time, so the scan
    can stop at the first operation that started after it.
    """
    found: list[tuple[int, Op]] = []
    latest = math.inf
    while left:
        n = (left & -left).bit_length() - 1
        if ops[n].invoked_at > latest:
            break
        latest = min(latest, ops[n].returned_at)
        found.append((n, ops[n]))
        left &= left - 1
    return found, latest


def _unanswered(op: Op) -> Hashable:
    """Return a key that is equal for interchangeable operations, so that the search tries only the first of them."""
    return op.kind, *((name, value) for name, value in sorted(op.args.items()) if name != "claim")
