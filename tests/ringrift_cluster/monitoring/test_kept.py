"""A result is cached per key for a limited time and shared by all callers."""

from __future__ import annotations

from msgspec.structs import replace

from ringrift_cluster.monitoring.kept import KEPT_MS, SMALL, Kept
from tests.support.grown import Size, grown


def test_each_question_has_its_own_answer_which_is_kept_longer_where_that_is_asked_for():
    state = grown(Size(nodes=SMALL + 1, configs=1, models=2, matches=0, waiting=0)).state
    kept = Kept[int](times=2)
    begun = state.now_ms
    answers = iter(range(9))

    def get(question: str, later_ms: int) -> int:
        state.cluster = replace(state.cluster, clock_ms=begun + later_ms)
        return kept.get(state, question, lambda: next(answers))

    assert [get("hex8_2p", 0), get("square8_2p", 0), get("hex8_2p", 2 * KEPT_MS)] == [0, 1, 0]
    assert get("hex8_2p", 3 * KEPT_MS) == 2
