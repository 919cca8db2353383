"""Deadlines of records, and the effect of changed timeouts and retention periods."""

from __future__ import annotations

import pytest
from hypothesis import given as everything
from hypothesis import strategies as some
from msgspec.structs import replace

from statemachine import settings as st
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.work import CancelWork
from statemachine.indexes import deadlines
from statemachine.settings import codec as settings_codec
from tests.statemachine.test_snapshot import busy
from tests.support.state_machine import add_work, assign_work, define_template, given, join_node

SPANS = some.fixed_dictionaries({span: some.integers(1, 10**9) for span in deadlines.TABLE_BY_DURATION})
ROWS = busy().state


def of(spans: dict[str, int]) -> tuple[st.Timing, st.Retention]:
    def chosen(kind: type) -> dict[str, int]:
        return {span: ms for span, ms in spans.items() if span in kind.__struct_fields__}

    return st.Timing(**chosen(st.Timing)), st.Retention(**chosen(st.Retention))


@everything(SPANS, SPANS)
def test_changed_timeouts_do_not_advance_deadlines_of_other_tables(before: dict[str, int], after: dict[str, int]):
    old, new = of(before), of(after)
    affected = {
        *deadlines.tables_with_shortened_deadlines(old[0], new[0]),
        *deadlines.tables_with_shortened_deadlines(old[1], new[1]),
    }
    for table, due in deadlines.DUE_TIMES.items():
        for row in ROWS.tables[table].values():
            if table not in affected:
                assert due(row, *new) >= due(row, *old)


@pytest.mark.parametrize("span", deadlines.TABLE_BY_DURATION)
def test_a_shorter_span_concerns_its_table(span: str):
    for kind in (st.Timing, st.Retention):
        if span in kind.__struct_fields__:
            usual = kind()
            shorter = replace(usual, **{span: getattr(usual, span) - 1})
            assert deadlines.tables_with_shortened_deadlines(usual, shorter) == [deadlines.TABLE_BY_DURATION[span]]
            assert deadlines.tables_with_shortened_deadlines(shorter, usual) == []


def test_a_shorter_retention_lets_go_of_what_ended_before_it():
    cluster = given(add_work("w1"), add_work("w2"), CancelWork("w1"))
    cluster.advance_time(60_000)
    cluster.apply_steps(ChangeSetting("retention", settings_codec.encode(st.Retention(work_ms=30_000))))
    cluster.advance_time(1)
    assert list(cluster.state.work) == ["w2"]


def test_a_longer_retention_keeps_what_would_have_gone():
    def retention(ms: int) -> ChangeSetting:
        return ChangeSetting("retention", settings_codec.encode(st.Retention(work_ms=ms)))

    cluster = given(retention(30_000), add_work("w1"), CancelWork("w1"), retention(90_000))
    cluster.advance_time(60_000)
    assert list(cluster.state.work) == ["w1"]
    cluster.advance_time(31_000)
    assert list(cluster.state.work) == []


def test_a_job_that_does_not_start_is_stopped_after_the_present_span():
    timing = st.Timing(lease_ms={"default": 200_000})
    cluster = given(
        ChangeSetting("timing", settings_codec.encode(timing)),
        define_template(),
        join_node("a"),
        add_work("w1", template="run"),
    )
    cluster.apply_steps(assign_work("w1", "a"))
    cluster.apply_steps(ChangeSetting("timing", settings_codec.encode(replace(timing, start_within_ms=210_000))))
    cluster.advance_time(190_000, beating=("a",))
    cluster.advance_time(19_000, beating=("a",))
    assert cluster.job("w1").desired == "run"
    cluster.advance_time(2_000, beating=("a",))
    assert cluster.job("w1").desired == "stop"
