"""Tests of alerts for pending work of a type that has no running jobs."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import asdict

from ringrift_cluster.diagnostics.why import MAX_ITEMS
from ringrift_cluster.monitoring.alerts.late_work import STARVED_FACTOR, find_late_work_alerts
from ringrift_cluster.scheduler.aging import STARVATION_THRESHOLD_MS
from statemachine import settings as st
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.cluster import PauseCluster
from statemachine.commands.origins import Purpose
from statemachine.commands.peers import DrainPeer, RecordHeartbeats
from statemachine.commands.work import AddWork4, CancelWork
from statemachine.origins import build_pipeline_origin
from statemachine.query_results import Alarm
from statemachine.schema.peers import PeerStatus
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Beat, Input, Needs
from tests.support.messages import numbers_in
from tests.support.state_machine import (
    CONFIG,
    StateMachineCluster,
    Step,
    add_claimable_work,
    add_work,
    assign_work,
    change_setting,
    claim_work,
    complete_job,
    define_game_config,
    define_template,
    digest_of,
    fail_job,
    given,
    join_node,
    start_job,
)

LATE_MS = st.Timing().alarm_after_ms


def late(cluster: StateMachineCluster, more_ms: int = 0) -> tuple[Alarm, ...]:
    cluster.advance_time(LATE_MS + more_ms, beating=tuple(cluster.state.peers))
    return find_late_work_alerts(cluster.state)


def test_a_kind_that_waits_for_minutes_is_an_alert_though_another_kind_runs() -> None:
    cluster = given(define_template(), join_node("a", slots=1), add_work("s"), assign_work("s", "a"), start_job("s"))
    cluster.apply_steps(
        add_work("t1", "training", template="run"), add_work("t2", "training", config="hex8_3p", template="run")
    )
    assert find_late_work_alerts(cluster.state) == ()
    (alarm,) = late(cluster)
    assert (alarm.kind, alarm.work_type, alarm.count, alarm.waited_ms) == ("stalled", "training", 2, LATE_MS)
    assert {2, 5} <= numbers_in(alarm.headline)
    assert [(r.code, r.count) for r in alarm.reasons] == [("room_kept", 1)]


LOST = RegisterArtifact(digest_of("lost"), 9, "model", CONFIG, "gone")
INPUT = Input("lost", digest_of("lost"))
RATING = add_work("rating", "evaluation", config=CONFIG)


def busy(*steps: Step, slots: int = 1) -> StateMachineCluster:
    """Return a cluster whose node runs selfplay for the next training job while a rating item waits."""
    play = add_work("s", config=CONFIG, priority=50), assign_work("s", "a"), start_job("s")
    return given(
        define_game_config(),
        define_template(),
        join_node("a", slots=slots),
        *steps,
        *play,
        RATING,
    )


def test_lower_priority_work_alerts_only_when_overdue() -> None:
    # The running job reports no progress.
    cluster = busy().when(change_setting("timing", st.Timing(hung_floor_ms=2 * STARVATION_THRESHOLD_MS)))
    assert late(cluster) == ()
    assert late(cluster, STARVATION_THRESHOLD_MS - LATE_MS - 2_000) == ()
    assert [alarm.work_type for alarm in late(cluster)] == ["evaluation"]


@pytest.mark.parametrize(
    ("running", "waiting", "has_early_alert"),
    [
        (("evaluation", Purpose.GATING), ("selfplay", Purpose.SELFPLAY), False),
        (("selfplay", Purpose.SELFPLAY), ("evaluation", Purpose.RATING), False),
        (("selfplay", Purpose.SELFPLAY), ("evaluation", Purpose.REGRESSION_CHECK), False),
        (("selfplay", Purpose.SELFPLAY), ("evaluation", Purpose.CALIBRATION), True),
        (("selfplay", Purpose.SELFPLAY), ("audit", Purpose.AUDIT), False),
        (("evaluation", Purpose.GATING), ("training", Purpose.TRAINING), True),
        (("selfplay", Purpose.SELFPLAY), ("evaluation", Purpose.GATING), True),
        (("selfplay", Purpose.SELFPLAY), ("initial", Purpose.INITIAL), True),
        (("evaluation", None), ("selfplay", Purpose.SELFPLAY), True),
        (("selfplay", Purpose.SELFPLAY), ("evaluation", None), True),
    ],
)
def test_the_stages_of_the_pipeline_take_turns_without_an_alert(
    running: tuple[str, Purpose | None], waiting: tuple[str, Purpose | None], has_early_alert: bool
) -> None:
    def add_item(name: str, priority: int, work_type: str, purpose: Purpose | None) -> Step:
        item = add_work(name, work_type, config=CONFIG, priority=priority)
        return item if purpose is None else AddWork4(**asdict(item), origin=build_pipeline_origin(purpose))

    cluster = given(define_game_config(), define_template(), join_node("a", slots=1), add_item("first", 50, *running))
    cluster.apply_steps(assign_work("first", "a"), start_job("first"), add_item("second", 60, *waiting))
    assert any(alert.work_type for alert in late(cluster)) is has_early_alert
    assert waiting[0] in {alert.work_type for alert in late(cluster, STARVATION_THRESHOLD_MS - LATE_MS)}


def test_work_given_capacity_alerts_only_if_it_does_not_start() -> None:
    cluster = busy()
    assert late(cluster) == ()
    cluster.apply_steps(complete_job("s"))
    assert find_late_work_alerts(cluster.state) == ()
    assert [alarm.work_type for alarm in late(cluster) if not alarm.config] == ["evaluation"]


@pytest.mark.parametrize(
    ("why", "cluster"),
    [
        ("there is room", busy(slots=2)),
        ("another node has room", busy(join_node("b"))),
        ("its input is nowhere", busy(LOST).when(CancelWork("rating"), add_work("r", "evaluation", inputs=(INPUT,)))),
        (
            "no node could run it",
            busy().when(CancelWork("rating"), add_work("r", "evaluation", needs=Needs(labels=("x",)))),
        ),
        ("less urgent work has the room", busy().when(CancelWork("rating"), add_work("r", "evaluation", priority=90))),
        ("workers claim it", busy().when(CancelWork("rating"), add_claimable_work("r", "evaluation"))),
    ],
)
def test_work_not_blocked_by_urgent_work_still_alerts(why: str, cluster: StateMachineCluster) -> None:
    assert [alarm.work_type for alarm in late(cluster)] == ["evaluation"], why


def test_a_program_that_no_node_has_is_an_alert_at_once_with_the_cause() -> None:
    lacks = Beat("a", 1, programs={"run": "/opt/tree"})
    cluster = given(define_template(), join_node("a"), join_node("b", slots=0), RecordHeartbeats((lacks,)))
    (alarm,) = find_late_work_alerts(cluster.state)
    assert (alarm.kind, alarm.count) == ("no_program", 1)
    assert "/opt/tree" in alarm.sentence
    assert not find_late_work_alerts(cluster.when(join_node("c")).state)


@pytest.mark.parametrize("has_built", [False, True])
def test_an_absent_node_hides_a_failed_build_only_if_it_has_built_the_code(has_built: bool) -> None:
    version = ProjectVersion(digest_of("code"))
    cluster = given(
        change_setting("project/toy", ProjectVersions((version,), version.digest)),
        change_setting("template/run", Template(("run",), project="toy")),
        join_node("a"),
        join_node("b"),
        RecordHeartbeats((Beat("b", 1, programs={version.digest: ""} if has_built else {}),)),
    )
    cluster.advance_time(cluster.state.timing.suspect_after_ms + 1, beating=["a"])
    cluster.apply_steps(RecordHeartbeats((Beat("a", 1, programs={version.digest: "no such package"}),)))
    assert cluster.state.peers["b"].status is not PeerStatus.ALIVE
    assert [alarm.kind for alarm in find_late_work_alerts(cluster.state)] == [
        "build_failing" if has_built else "no_program"
    ]


def test_an_alert_names_the_nodes_in_service_that_cannot_build_the_selected_code() -> None:
    version, old_version = ProjectVersion(digest_of("code")), ProjectVersion(digest_of("old code"))
    cluster = given(
        change_setting("project/toy", ProjectVersions((version, old_version), version.digest)),
        change_setting("template/run", Template(("run",), project="toy")),
        change_setting("template/local", Template(("local",))),
        *map(join_node, "abcd"),
        RecordHeartbeats((Beat("d", 1, programs={old_version.digest: "no compiler", "local": "no such file"}),)),
    )
    assert find_late_work_alerts(cluster.state) == ()
    cluster.apply_steps(RecordHeartbeats(tuple(Beat(name, 1, programs={version.digest: "no cc"}) for name in "ab")))
    (alert,) = find_late_work_alerts(cluster.state)
    assert (alert.kind, alert.count, alert.faulty_node) == ("build_failing", 2, "a")
    assert "no cc" in alert.sentence
    cluster.apply_steps(DrainPeer("a", True), RecordHeartbeats((Beat("b", 1, programs={version.digest: ""}),)))
    assert find_late_work_alerts(cluster.state) == ()


def test_each_project_has_its_own_alert_for_failed_builds_of_any_version_in_use() -> None:
    selected, queued, other = (ProjectVersion(digest_of(name)) for name in ("selected", "queued", "other"))
    cluster = given(
        change_setting("project/toy", ProjectVersions((selected, queued), selected.digest)),
        change_setting("project/dice", ProjectVersions((other,), other.digest)),
        change_setting("template/run", Template(("run",), project="toy")),
        *map(join_node, "abcd"),
        add_work("w1", version=queued.digest),
        RecordHeartbeats((Beat("a", 1, programs={queued.digest: "no Python 3.9"}),)),
        RecordHeartbeats(tuple(Beat(name, 1, programs={other.digest: "old driver"}) for name in "bc")),
    )
    dice, toy = find_late_work_alerts(cluster.state)
    assert [(alert.kind, alert.count) for alert in (dice, toy)] == [("build_failing", 2), ("build_failing", 1)]
    assert {"dice", "b", "c", "driver"} <= set(re.findall(r"\w+", dice.sentence))
    assert {"toy", "a", "Python"} <= set(re.findall(r"\w+", toy.sentence))


def test_no_alert_for_a_work_type_with_running_jobs() -> None:
    cluster = given(
        define_template(),
        join_node("a", slots=1),
        add_work("w1"),
        add_work("w2"),
        assign_work("w1", "a"),
        start_job("w1"),
    )
    assert late(cluster) == ()


def test_no_alert_for_work_waiting_on_a_dependency_or_operator() -> None:
    cluster = given(define_template(), join_node("a"), add_claimable_work("first", "export"), claim_work("c1"))
    cluster.apply_steps(add_work("w", depends_on=("first",)))
    assert late(cluster) == ()
    cluster = given(define_template(), add_work("w"), PauseCluster(True, "a test"))
    assert late(cluster) == ()


def test_the_longest_wait_comes_first_and_only_some_are_explained() -> None:
    cluster = given(*(add_claimable_work(f"w{n}", f"type{n}") for n in range(5)))
    found = late(cluster)
    assert [alarm.work_type for alarm in found] == [f"type{n}" for n in range(5)]
    assert [bool(alarm.reasons) for alarm in found] == [True, True, True, False, False]


def test_the_first_of_each_config_is_looked_at() -> None:
    cluster = given(add_claimable_work("new", config="hex8_3p", priority=90)).advance_time(LATE_MS // 2)
    cluster.apply_steps(add_claimable_work("late"))
    (alarm,) = find_late_work_alerts(cluster.advance_time(LATE_MS // 2).state)
    assert (alarm.count, alarm.waited_ms) == (2, LATE_MS)
    cluster = given(
        add_claimable_work("again"), claim_work("c1", "worker"), add_claimable_work("old", config="hex8_3p")
    ).advance_time(5_000)
    cluster.apply_steps(fail_job("again", "stopped"))
    assert late(cluster)[0].waited_ms == LATE_MS + 5_000


def test_an_item_that_waits_for_another_hides_none_that_stands_behind_it() -> None:
    full_node = (
        define_template(),
        join_node("a", slots=1),
        add_work("running", "export"),
        assign_work("running", "a"),
        start_job("running"),
    )
    cluster = given(
        *full_node,
        add_work("first", depends_on=("running",), priority=90),
        add_work("behind"),
    )
    (alarm,) = late(cluster)
    assert ("behind" in alarm.sentence, [r.code for r in alarm.reasons]) == (True, ["slots"])
    waiting = [add_work(f"w{n}", depends_on=("running",), priority=90) for n in range(MAX_ITEMS)]
    assert late(given(*full_node, *waiting, add_work("behind"))) == ()


def test_a_peer_that_is_drained_is_counted_under_its_reason() -> None:
    cluster = given(define_template(), join_node("a"), add_work("w"), DrainPeer("a", True, "new disk"))
    (alarm,) = late(cluster)
    assert [(r.code, r.count) for r in alarm.reasons] == [("draining", 1)]
    assert "new disk" in alarm.sentence


def test_a_config_that_waits_for_long_while_others_have_their_turn_is_an_alert() -> None:
    cluster = given(define_template(), join_node("a"), add_work("w1"), assign_work("w1", "a"), start_job("w1"))
    moon, young = Needs(labels=("moon",)), add_work("young", config="hex8_4p", needs=Needs(labels=("sun",)))
    cluster.apply_steps(
        add_work("w2", needs=moon), add_work("w3", config="hex8_3p", needs=moon), add_work("w4", config="", needs=moon)
    )
    assert late(cluster, 8 * LATE_MS) == ()
    cluster.apply_steps(young)
    (alarm,) = late(cluster)
    assert (alarm.kind, alarm.work_type, alarm.count, alarm.waited_ms) == (
        "starved",
        "selfplay",
        2,
        STARVED_FACTOR * LATE_MS,
    )
    assert 50 in numbers_in(alarm.headline)
    assert all(name in alarm.sentence for name in ("hex8_3p", "w3"))
    assert [(r.code, r.count) for r in alarm.reasons] == [("label", 1)]
    cluster.apply_steps(CancelWork("w3"))
    assert "w4" in find_late_work_alerts(cluster.state)[0].sentence
    cluster.apply_steps(PauseCluster(True, "a test"))
    assert find_late_work_alerts(cluster.state) == ()
