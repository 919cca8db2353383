"""Tests of how the checks use the final state of a run."""

from __future__ import annotations

from typing import Any

from tests.system.nemesis.checks import told_by_the_end
from tests.system.nemesis.history import History, Outcome

KEY = "queue/k1"


def test_missing_responses_are_inferred_from_the_final_state() -> None:
    history = History()

    def unanswered(kind: str, **args: Any) -> int:
        return history.invoke("c1", KEY, kind, args, 1.0).number

    last = history.invoke("end", KEY, "read", {"work": "w1"}, 9.0)
    last.outcome, last.returned_at = Outcome.OK, 9.0
    added, claimed, renewed = (
        unanswered("add", work="w1"),
        unanswered("claim", claim="first"),
        unanswered("renew", work="w1", job=1, fence=4),
    )
    unanswered("add", work="w2")
    unanswered("claim", claim="second")
    unanswered("complete", work="w1", job=1, fence=4)
    tables = {
        "work": {"w1": {"status": "running", "job": "w1.1"}},
        "jobs": {"w1.1": {"job": "w1.1", "work": "w1", "claim": "first", "fence": 4}},
    }
    found = {op.number: op for op in told_by_the_end(history, tables)[KEY]}
    assert found.keys() == {last.number, added, claimed, renewed}
    claim = found[claimed]
    assert (claim.outcome, claim.returned_at, claim.output) == (Outcome.OK, 9.0, {"work": "w1", "job": 1, "fence": 4})
