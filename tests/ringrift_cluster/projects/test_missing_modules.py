"""Every view of a job that lacks a Python module gives the same remedy."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from executors.engines.extras import advise_on_extra
from executors.engines.learner_parameters import OPENSPIEL_OPTION
from ringrift_cluster.api.examples import build_example_response
from ringrift_cluster.cli.render.status import format_cluster_status
from ringrift_cluster.diagnostics.error_lines import advise_on_job_error
from ringrift_cluster.diagnostics.pipeline import PipelineInspector
from ringrift_cluster.diagnostics.stages import describe_stages
from ringrift_cluster.diagnostics.why import SchedulingExplainer
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from ringrift_cluster.projects import code_versions, manifest
from ringrift_cluster.projects.missing_modules import advise_on_missing_module, find_missing_module
from ringrift_cluster.projects.stage_trials import StageResult
from ringrift_cluster.protocol.status import Status
from statemachine.settings.templates import Template
from tests.support import state_machine as steps
from tests.support.checkouts import FILE, write
from tests.support.state_machine import CONFIG, StateMachineCluster

ERROR = "the program exited with code 1: ModuleNotFoundError: No module named 'tqdm.auto'\nmore output"
PROJECT = Template(argv=("{python}", "train.py"), project="toy")
LEARNER = Template(argv=("{python}", "-m", "executors.workloads.training", OPENSPIEL_OPTION, "othello"))


@pytest.mark.parametrize(
    ("error", "module"),
    [
        (ERROR, "tqdm"),
        ("the program exited with code 1: /usr/bin/python3: No module named toy", "toy"),
        ("the program exited with code 1: KeyError: 'lr'\nwarning: No module named 'wandb'", ""),
        ("ModuleNotFoundError: No module named 'statemachine.state'", ""),
    ],
)
def test_only_the_module_that_ended_the_program_is_missing(error: str, module: str) -> None:
    assert find_missing_module(error) == module


def test_the_remedy_depends_on_the_program() -> None:
    assert "[build]" in advise_on_missing_module(ERROR, PROJECT, "gpu-1")
    assert advise_on_missing_module(ERROR, Template(argv=("python", "/opt/train.py")), "gpu-1") == ""
    error = "ModuleNotFoundError: No module named 'pyspiel'"
    assert advise_on_missing_module(error, LEARNER, "gpu-1") == advise_on_extra("openspiel", "gpu-1", is_remote=True)
    assert advise_on_missing_module(error, LEARNER) == advise_on_extra("openspiel")
    advice_for_own_game = advise_on_missing_module(ERROR, replace(LEARNER, project="game"), "gpu-1")
    assert "tqdm" in advice_for_own_game
    assert "[build]" not in advice_for_own_game


def test_a_failed_trial_names_the_build(tmp_path: Path) -> None:
    write(tmp_path, manifest.FILE, text=FILE)
    project = manifest.load_project(tmp_path, "")
    (result,) = code_versions.add_failure_hints([StageResult("training", "t", ERROR)], project, tmp_path)
    assert "[build]" in result.problem


@pytest.fixture
def cluster() -> StateMachineCluster:
    """Return a cluster whose self-play and training fail on one module."""
    cluster = steps.given(steps.define_template(tree="/srv/toy"), steps.define_game_config(), steps.join_node("a"))
    cluster.advance_time(1_000)
    for number, stage in enumerate(("selfplay", "selfplay", "selfplay", "training")):
        work = f"{stage}-{CONFIG}-{number}"
        cluster.apply_steps(
            steps.add_work(work, stage, max_attempts=1),
            steps.assign_work(work, "a"),
            steps.start_job(work),
            steps.fail_job(work, error=ERROR),
        )
    return cluster


def test_alerts_stages_and_explanations_give_the_remedy(cluster: StateMachineCluster) -> None:
    state, work = cluster.state, f"selfplay-{CONFIG}-2"
    remedy = advise_on_job_error(state, state.jobs[f"{work}.1"])
    assert "[build]" in remedy
    alerts = find_state_alerts(state)
    assert [(alert.kind, alert.missing_module) for alert in alerts] == [
        (kind, "tqdm") for kind in ("dead_letters", "dead_letters", "failing_selfplay")
    ]
    assert all(remedy in alert.sentence and "rerun" not in alert.sentence for alert in alerts)
    assert remedy in describe_stages(state, CONFIG, PipelineInspector(state), None)[0].detail
    assert remedy in SchedulingExplainer(state).explain_item(state.work[work]).sentence.splitlines()[0]


def test_status_shows_one_cause_and_is_degraded(cluster: StateMachineCluster) -> None:
    status = replace(build_example_response(Status, ()), halted=None, alarms=find_state_alerts(cluster.state))
    summary, *parts = format_cluster_status(status, None, "")
    assert "degraded" in next(iter(summary.render_lines()))
    text = "\n".join(part for part in parts if isinstance(part, str))
    assert (text.count("ModuleNotFoundError"), text.count("[build]")) == (1, 1)
    assert "selfplay" in text
    assert "training" in text
