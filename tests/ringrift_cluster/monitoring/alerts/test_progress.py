"""A config that makes no progress beside an idle node raises an alert, whatever the cause."""

from __future__ import annotations

from collections.abc import Callable
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from ringrift_cluster.compat.cli_names import setting_display_name
from ringrift_cluster.controllers.training import train
from ringrift_cluster.controllers.training.promotion import run_gauntlets
from ringrift_cluster.diagnostics import node_survey
from ringrift_cluster.diagnostics.idle_nodes import explain_node
from ringrift_cluster.diagnostics.waits import has_idle_node
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition
from ringrift_cluster.monitoring.alerts.late_work import STALLED, find_late_work_alerts
from ringrift_cluster.monitoring.alerts.summary import AlertSummaryCache
from ringrift_cluster.monitoring.alerts.webhook import format_alert_name
from ringrift_cluster.protocol.overview import ConfigState
from statemachine.commands.cluster import PauseCluster
from statemachine.commands.configs import ChangeConfig, LimitKind, NewLimit, PauseConfig, ResumeConfig
from statemachine.commands.jobs import ReportJob, ReportOutputUpload, StartOutputUpload, StopJob
from statemachine.commands.work import AddWork, CancelWork
from statemachine.query_results import Alarm
from statemachine.schema.jobs import Job
from statemachine.settings import Controller
from statemachine.types import Needs
from tests.support.fleet import Fleet
from tests.support.stage_states import (
    build_fleet_with_one_config,
    describe_config,
    fail_job,
    report_steps,
    run_until_job,
)
from tests.support.state_machine import change_setting

CONFIG = "connect4_2p"
OTHER_ITEMS = [f"report-{number}" for number in range(9)]
STEP_MS = 10_000
#: A log entry advances the cluster clock by at most this time.
TICK_MS = 2_000


@pytest.fixture(params=["lockstep", "independent"])
def fleet(request: pytest.FixtureRequest) -> Fleet:
    return build_fleet_with_one_config(CONFIG, request.param, slots=4)


def find_alert(fleet: Fleet) -> Alarm | None:
    alerts = (alert for alert in find_late_work_alerts(fleet.state) if alert.kind == STALLED.name)
    return next((alert for alert in alerts if alert.config == CONFIG), None)


def run_for(fleet: Fleet, minutes: int, handle_training: Callable[[Job], object] = lambda job: None) -> set[str]:
    """Finish all jobs except training. Return the waits that the alert gave, with "" for a step without the alert."""
    waits = set()
    for _ in range(minutes * 60_000 // STEP_MS):
        fleet.run_policies(step_ms=0)
        alert = find_alert(fleet)
        waits.add(alert.reasons[0].code if alert else "")
        for job in fleet.list_live_jobs():
            if job.config:
                (handle_training if job.work_type == "training" else fleet.finish_job)(job)
        for _ in range(STEP_MS // TICK_MS):
            fleet.send_heartbeats(TICK_MS)
    return waits


def start_training(fleet: Fleet) -> Job:
    job = run_until_job(fleet, "training-")
    fleet.apply(ReportJob(job.job, job.fence, "running"))
    return job


def occupy_all_slots(fleet: Fleet) -> None:
    template = fleet.state.configs()[CONFIG].initial.template
    fleet.apply(*(AddWork(name, "report", template=template) for name in OTHER_ITEMS))
    fleet.run_policies()
    fleet.apply(*(ReportJob(job.job, job.fence, "running") for job in fleet.list_live_jobs()))


def stall_training(fleet: Fleet) -> None:
    fleet.apply(change_setting("controller/training", Controller(enabled=False)))
    assert run_for(fleet, 8) == {"", "person"}


@pytest.mark.parametrize("controller", ["population", "training"])
def test_a_disabled_controller_is_named_after_five_minutes(fleet: Fleet, controller: str) -> None:
    name = f"controller/{controller}"
    fleet.apply(change_setting(name, Controller(enabled=False)))
    assert run_for(fleet, 5) == {""}
    run_for(fleet, 3)
    assert setting_display_name(name) in find_alert(fleet).headline
    assert setting_display_name(name) in describe_config(fleet, CONFIG).detail
    fleet.apply(change_setting(name, Controller()))
    run_until_job(fleet, "training-")
    assert find_alert(fleet) is None


def test_a_controller_that_never_proposes_its_commands_is_noticed(fleet: Fleet) -> None:
    del fleet.policies["training"]
    assert run_for(fleet, 8) == {"", "leader"}


def test_the_leader_has_time_to_restart_a_test_that_new_code_has_ended() -> None:
    fleet = build_fleet_with_one_config(CONFIG, slots=4)
    fleet.apply(ChangeConfig(CONFIG, limits=(NewLimit(LimitKind.GENERATIONS, 1),)))
    run_until_job(fleet, "gauntlet-")
    fleet.policies.clear()
    for _ in range(6 * 60_000 // TICK_MS):
        fleet.send_heartbeats(TICK_MS)
    for job in fleet.list_live_jobs():
        report_steps(fleet, job, 1, 10)
    assert find_alert(fleet) is None
    template_name = fleet.state.configs()[CONFIG].gate.stage.template
    template = fleet.state.template(template_name)
    fleet.apply(change_setting(f"template/{template_name}", replace(template, argv=(*template.argv, "--new"))))
    for statuses in (["superseded"], ["superseded", "running"]):
        fleet.apply(*run_gauntlets(fleet.state))
        assert [test.status for test in fleet.state.gauntlets.values()] == statuses
        assert find_alert(fleet) is None
    assert run_for(fleet, 6) == {"", "leader"}


def test_the_views_outlast_a_crashing_controller(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    stall_training(fleet)
    monkeypatch.setattr(train, "find_generation_limit", Mock(side_effect=KeyError("defect")))
    assert "defect" in find_alert(fleet).sentence
    assert "defect" in describe_config(fleet, CONFIG).detail
    assert format_alert_name(find_alert(fleet)) == f"stalled/{CONFIG}"

    monkeypatch.setattr(node_survey, "plan_scheduling_pass", Mock(side_effect=KeyError("defect")))
    alerts = AlertSummaryCache([lambda state: [AlertCondition("other", "")]]).get_summary(fleet.state).alerts
    assert "other" in {alert.kind for alert in alerts}


def test_a_job_on_a_silent_node_is_no_progress(fleet: Fleet) -> None:
    del fleet.policies["replacement"]
    job = start_training(fleet)
    run_for(fleet, 3)
    fleet.names.remove(job.peer)
    assert run_for(fleet, 4) == {""}
    assert run_for(fleet, 3) == {"", "node"}
    assert job.peer in find_alert(fleet).headline
    assert describe_config(fleet, CONFIG).state is ConfigState.WAITING


@pytest.mark.system
def test_a_long_job_is_progress_until_its_reports_stop(fleet: Fleet) -> None:
    start_training(fleet)
    assert run_for(fleet, 9, lambda job: report_steps(fleet, job, fleet.state.now_ms, 10**9)) == {""}
    assert run_for(fleet, 14) == {""}, "no earlier job shows how long this program may be silent"
    assert run_for(fleet, 2) == {"", "work"}


@pytest.mark.system
def test_the_upload_of_a_model_is_progress_while_it_advances(fleet: Fleet) -> None:
    job, digest = start_training(fleet), "ab" * 32
    fleet.apply(StartOutputUpload(job.job, job.fence, digest, 10**12, "voter"))

    def report_position(_: object) -> None:
        fleet.apply(ReportOutputUpload(job.peer, job.job, digest, "voter", done_bytes=fleet.state.now_ms))

    assert run_for(fleet, 9, report_position) == {""}
    assert run_for(fleet, 7) == {"", "work"}


@pytest.mark.system
def test_a_job_is_stuck_sooner_if_earlier_jobs_show_its_pace(fleet: Fleet) -> None:
    for _ in range(3):
        fleet.finish_job(start_training(fleet))
    job = start_training(fleet)
    assert run_for(fleet, 12) == {"", "work"}

    fleet.apply(StopJob(job.job, job.fence, "no progress", "hung"))
    fail_job(fleet, job, "stopped", "stopped")
    start_training(fleet)
    assert run_for(fleet, 3) == {"work"}, "the retry hangs too"


@pytest.mark.system
@pytest.mark.parametrize("has_failed", [False, True])
def test_a_long_job_without_reports_is_progress_even_if_it_must_be_retried(fleet: Fleet, has_failed: bool) -> None:
    job = start_training(fleet)
    assert run_for(fleet, 9) == {""}
    if has_failed:
        fail_job(fleet, job, "no lr")
    else:
        fleet.finish_job(job)
    assert find_alert(fleet) is None
    assert run_for(fleet, 1) == {""}


@pytest.mark.system
@pytest.mark.parametrize("run_times_s", [(0, 0, 0), (70, 150, 10)])
def test_the_alert_outlasts_failing_attempts_and_keeps_their_output_from_the_webhook(
    fleet: Fleet, run_times_s: tuple[int, ...]
) -> None:
    def crash(job: Job) -> None:
        fleet.apply(ReportJob(job.job, job.fence, "running"))
        if fleet.state.now_ms - job.granted_at_ms >= 1_000 * run_times_s[fleet.state.work[job.work].attempts - 1]:
            fail_job(fleet, job, "secret")

    def run_until_retry_delay() -> None:
        """An item with a smaller window follows a failure without a delay."""
        assert any(run_for(fleet, 1, crash) == {"retry"} for _ in range(20))

    run_for(fleet, 8 + sum(run_times_s) // 60, crash)
    run_until_retry_delay()
    alert = find_alert(fleet)
    assert ("secret" in alert.headline, "secret" in alert.sentence) == (False, True)
    assert run_for(fleet, 12, crash) == {"retry", "work"}

    run_until_retry_delay()
    occupy_all_slots(fleet)
    assert run_for(fleet, 11, crash) == {"retry", "work"}
    fleet.apply(*(CancelWork(name) for name in OTHER_ITEMS))
    for job in fleet.list_live_jobs():
        fail_job(fleet, job, "stopped", "stopped")
    fleet.finish_job(start_training(fleet))
    assert find_alert(fleet) is None


def test_other_work_on_all_nodes_neither_ends_the_alert_nor_hides_the_obstacle(fleet: Fleet) -> None:
    stall_training(fleet)
    occupy_all_slots(fleet)
    explainer = SchedulingExplainer(fleet.state)
    assert not has_idle_node(explainer, CONFIG, "selfplay")
    assert find_alert(fleet).reasons[0].detail in explain_node(explainer, fleet.state.peers["node-0"]).sentence


@pytest.mark.system
@pytest.mark.parametrize(("cpu_slots", "is_stalled"), [(8, False), (9, True)])
def test_training_may_wait_for_a_busy_node_but_not_for_a_missing_one(
    fleet: Fleet, cpu_slots: int, is_stalled: bool
) -> None:
    fleet.join("large", replace(fleet.state.peers["node-0"].facts, cpu_slots=8))
    config = fleet.state.stored_configs[CONFIG]
    stage = replace(config.training.stage, needs=Needs(cpu_slots=cpu_slots))
    fleet.apply(change_setting(f"config/{CONFIG}", replace(config, training=replace(config.training, stage=stage))))
    fleet.apply(AddWork("training-other", "training", template=config.initial.template, needs=Needs(cpu_slots=8)))
    start_training(fleet)
    assert ("work" in run_for(fleet, 9)) is is_stalled
    occupy_all_slots(fleet)
    assert bool(find_alert(fleet)) is is_stalled
    assert SchedulingExplainer(fleet.state).pipelines.list_first_queued_items(CONFIG, "training")


@pytest.mark.system
@pytest.mark.parametrize(
    ("pause", "resume"), [(PauseConfig(CONFIG), ResumeConfig(CONFIG)), (PauseCluster(True), PauseCluster(False))]
)
def test_the_time_of_a_pause_does_not_count(fleet: Fleet, pause, resume) -> None:
    stall_training(fleet)
    fleet.apply(pause)
    assert run_for(fleet, 1) == {""}
    fleet.apply(resume)
    assert run_for(fleet, 4) == {""}
    assert run_for(fleet, 2) == {"", "person"}


def test_a_busy_node_that_the_config_has_reserved_is_not_idle() -> None:
    fleet = build_fleet_with_one_config(CONFIG, peers=1, slots=4)
    config = fleet.state.stored_configs[CONFIG]
    stage = replace(config.training.stage, needs=Needs(cpu_slots=4))
    fleet.apply(change_setting(f"config/{CONFIG}", replace(config, training=replace(config.training, stage=stage))))
    fleet.apply(AddWork("report", "report", template=config.initial.template, needs=Needs(cpu_slots=1)))
    for _ in range(50):
        fleet.run_policies()
        for job in fleet.list_live_jobs():
            if job.config == CONFIG:
                fleet.finish_job(job)
    explainer = SchedulingExplainer(fleet.state)
    (training,) = explainer.pipelines.list_first_queued_items(CONFIG, "training")
    assert [reason.code for reason in explainer.explain_item(training).reasons] == ["room_kept"]
    assert not has_idle_node(explainer, CONFIG, "selfplay")


@pytest.mark.system
def test_a_first_job_that_never_reports_is_named_but_not_stopped(fleet: Fleet) -> None:
    job = start_training(fleet)
    assert run_for(fleet, 16) == {"", "work"}
    assert fleet.state.jobs[job.job].desired == "run"
