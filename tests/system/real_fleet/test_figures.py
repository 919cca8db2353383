"""The figures and the checks of a run follow from its record."""

from __future__ import annotations

import pytest

from tests.system.real_fleet.cases import FAULTS, Case
from tests.system.real_fleet.checks import list_missing_results, list_needless_disturbances
from tests.system.real_fleet.figures import ACCOUNTS, compute_figures
from tests.system.real_fleet.record import Record, Rental, parse_programs_log

PROGRAMS_LOG = """\
start done 1 1010 w1 selfplay 40000 100
start lost 2 1010 w2 selfplay 90000 200
end done 1 1050
start running 3 1070 w1 selfplay 100000 200
start incomplete-line"""


def build_record() -> Record:
    """In two minutes, w1 completes a job and starts another, w2 is destroyed halfway, and w3 waits for its inputs."""
    rows = (("done", "w1", 0, 55), ("running", "w1", 65, 0), ("lost", "w2", 0, 0), ("waiting", "w3", 0, 0))
    jobs = {
        name: {"job": name, "work": name, "peer": node, "work_type": "selfplay", "desired": "run"}
        | {"granted_at_ms": 1000 * granted_s, "finished_at_ms": 1000 * finished_s}
        | {"actual": "succeeded" if finished_s else "running"}
        for name, node, granted_s, finished_s in rows
    }
    models = {"trained": {"generation": 1, "promoted_at_ms": 1}, "first": {"generation": 0, "promoted_at_ms": 1}}
    return Record(
        started_s=1000,
        ended_s=1120,
        clock_origin_s=1000,
        rentals={"w1": Rental(900), "w2": Rental(900, destroyed_s=1060), "w3": Rental(900)},
        programs=parse_programs_log(PROGRAMS_LOG),
        tables={"jobs": jobs, "work": {"done": {"status": "completed", "job": "done"}}, "models": models},
    )


@pytest.mark.parametrize(
    ("minutes", "seconds", "games_per_hour"),
    [((0, 2), (90, 50, 145, 5, 10), 6_000), ((0.5, 1), (20, 30, 30, 5, 5), 6_000), ((1, 9), (50, 0, 65, 0, 5), 6_000)],
)
def test_each_second_of_each_worker_has_one_account(
    minutes: tuple[float, float], seconds: tuple[int, ...], games_per_hour: int
) -> None:
    figures = compute_figures(build_record(), *minutes)
    assert [sum(seconds) * figures.sum_shares(account) for account in ACCOUNTS] == pytest.approx(seconds)
    assert figures.games_per_hour == pytest.approx(games_per_hour)


@pytest.mark.parametrize("change", [{"status": "cancelled"}, {"job": "replacement"}])
def test_a_result_that_the_cluster_has_not_used_is_discarded(change: dict[str, str]) -> None:
    record = build_record()
    record.tables["work"]["done"] |= change
    figures = compute_figures(record, 0, 1)
    assert (figures.sum_shares("kept"), figures.games_per_hour) == (0, 0)


def test_a_worker_without_a_result_and_a_missing_promotion_fail_the_run() -> None:
    record = build_record()
    (problem,) = list_missing_results(record, Case(3))
    assert "w3" in problem
    del record.rentals["w3"]
    assert [len(list(list_missing_results(record, Case(2, until_promotions=count)))) for count in (1, 2)] == [0, 1]


@pytest.mark.parametrize(
    ("kind", "key", "is_needless"),
    [
        ("LeaderElected", "v2", True),
        ("PeerSuspected", "w1", True),
        ("PeerSuspected", "w2", False),
        ("JobReplaced", "running", True),
        ("JobReplaced", "lost", False),
    ],
)
def test_only_a_lost_machine_excuses_a_disturbance(kind: str, key: str, is_needless: bool) -> None:
    record = build_record()
    record.events.append({"kind": kind, "key": key, "detail": {}})
    assert any(list_needless_disturbances(record, Case(3))) == is_needless


@pytest.mark.parametrize(("node", "is_local", "is_needless"), [("w1", True, 0), ("w3", True, 1), ("w1", False, 1)])
def test_a_fault_excuses_only_the_blame_of_its_own_machine(node: str, is_local: bool, is_needless: int) -> None:
    record = build_record()
    record.victims = ["w1"]
    record.events.append({"kind": "PeerAvoided", "key": node, "detail": {}})
    case = Case(3, fault=FAULTS["slow-trainer"]._replace(is_local=is_local))
    assert any(list_needless_disturbances(record, case)) == is_needless


@pytest.mark.parametrize(
    ("kind", "node", "count", "is_needless"),
    [
        ("not_ready", "w1", 1, False),
        ("not_ready", "w1", 2, True),
        ("not_ready", "w11", 1, True),
        ("stalled", "w1", 1, True),
    ],
)
def test_a_slow_link_excuses_only_alerts_about_its_worker(kind: str, node: str, count: int, is_needless: bool) -> None:
    record = build_record()
    record.rentals["w1"].has_slow_link = True
    record.alerts.append({"kind": kind, "count": count, "sentence": f"problem: {node}: reason"})
    assert any(list_needless_disturbances(record, Case(3))) == is_needless
