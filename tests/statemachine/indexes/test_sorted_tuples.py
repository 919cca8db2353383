"""The sorted collection that backs the work queue and the deadlines."""

from __future__ import annotations

import random

import pytest

from statemachine.indexes import sorted_tuples
from statemachine.indexes.sorted_tuples import SortedTuples


@pytest.mark.parametrize("split", [4, 1024])
def test_it_is_a_sorted_set_whatever_is_added_and_discarded(monkeypatch, split):
    monkeypatch.setattr(sorted_tuples, "_MAX_BLOCK_SIZE", split)
    rng = random.Random(7)
    kept: set[tuple[int, str]] = set()
    collection: SortedTuples[tuple[int, str]] = SortedTuples()
    for _ in range(4_000):
        key = (rng.randrange(60), rng.choice("abc"))
        if key in kept and rng.random() < 0.9:
            kept.remove(key)
            collection.discard(key)
        elif key not in kept and rng.random() < 0.5:
            kept.add(key)
            collection.add(key)
        else:
            collection.discard((key[0], "zz"))
        assert len(collection) == len(kept)
    assert list(collection) == sorted(kept)
    assert list(reversed(collection)) == sorted(kept, reverse=True)
    for key in sorted(kept):
        collection.discard(key)
    assert list(collection) == []


def test_discarding_from_an_empty_set_or_below_the_minimum_is_a_no_op():
    collection: SortedTuples[tuple[int]] = SortedTuples()
    collection.discard((1,))
    collection.add((5,))
    collection.discard((1,))
    collection.discard((9,))
    assert list(collection) == [(5,)]
