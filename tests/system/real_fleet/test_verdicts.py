"""The verdicts on an outage and on a broken worker follow from the record."""

from __future__ import annotations

import pytest

from tests.system.real_fleet.outage_checks import list_losses
from tests.system.real_fleet.record import ProgramRun, Record, Rental
from tests.system.real_fleet.spoiled_games import list_spoiled_training


def build_outage(stage: str = "selfplay", ended_s: float = 150, winner: str = "a.1", victim: str = "w1") -> Record:
    """The outage lasts from 100 to 500 s. The item's first job needs until 150 s, and its second runs from 200 s."""
    programs = [ProgramRun("a.1", "w1", stage, 50, 100, 0, ended_s), ProgramRun("b.1", "w1", "match", 510, 900, 0)]
    programs += [ProgramRun("a.2", "w2", stage, 200, 100, 0, 300)] if winner == "a.2" else []
    tables = {
        "jobs": {job: {"work": job[0]} for job in ("a.1", "a.2", "b.1")},
        "work": {"a": {"status": "completed" if winner else "pending", "job": winner}},
        "artifacts": {"file": {"kind": "games", "job": winner}},
    }
    times = {"started_s": 0, "fault_s": 100, "repaired_s": 500, "ended_s": 900}
    return Record(**times, victims=[victim], rentals={"w1": Rental(0)}, programs=programs, tables=tables)


@pytest.mark.parametrize(
    ("record", "loss_count"),
    [
        (build_outage(), 0),
        (build_outage(winner=""), 1),
        (build_outage(winner="a.2"), 0),
        (build_outage("command", winner="a.2"), 1),
        (build_outage("command", ended_s=120, winner=""), 1),
        (build_outage("training", ended_s=120, winner="", victim="v1"), 1),
        (build_outage("item", ended_s=120, winner="", victim="v1"), 1),
        (build_outage("item", ended_s=120, winner=""), 0),
    ],
)
def test_discarded_results_and_needless_stops_are_losses(record: Record, loss_count: int) -> None:
    assert len(list(list_losses(record))) == loss_count


def test_a_job_that_started_after_the_outage_does_not_excuse_a_discarded_result() -> None:
    record = build_outage(winner="a.2")
    record.programs[-1].started_s, record.programs[-1].ended_s = 501, 520
    assert len(list(list_losses(record))) == 1


def test_files_from_two_jobs_of_one_item_fail_the_run() -> None:
    record = build_outage()
    record.tables["artifacts"]["other"] = {"kind": "games", "job": "a.2"}
    assert len(list(list_losses(record))) == 1


@pytest.mark.parametrize(("billed_cents", "loss_count"), [(97, 1), (99, 0), (101, 0), (103, 1)])
def test_the_bill_must_be_close_to_the_rent(billed_cents: int, loss_count: int) -> None:
    record = build_outage()
    record.billed_cents, record.rent_cents = billed_cents, 100
    assert len(list(list_losses(record))) == loss_count


@pytest.mark.parametrize(
    ("playing_s", "spoiled_games", "named_node", "problem_count"),
    [(290, 4, "w1", 0), (310, 4, "w1", 1), (290, 6, "w1", 1), (290, 4, "w10", 1)],
)
def test_a_broken_worker_must_be_named_and_leave_selfplay_and_the_window(
    playing_s: int, spoiled_games: int, named_node: str, problem_count: int
) -> None:
    programs = [
        ProgramRun("healthy", "w1", "selfplay", 0, 50, 100 - spoiled_games, 50),
        ProgramRun("spoiled", "w1", "selfplay", 110, 50, spoiled_games, 100 + playing_s),
        ProgramRun("training", "w2", "training", 600, 50, 0, window=["healthy", "spoiled"]),
    ]
    alerts = [{"sentence": f"{named_node} deviates"}]
    record = Record(started_s=0, ended_s=900, fault_s=100, victims=["w1"], programs=programs, alerts=alerts)
    assert len(list(list_spoiled_training(record))) == problem_count
