"""Take-overs that happen late or in sequence, and identical weights in related configs."""

from __future__ import annotations

import pytest

from executors.agent.interactive import stage_programs
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine import queries
from statemachine.commands.artifacts import AddHolder, ForgetArtifact, RegisterArtifact
from statemachine.commands.branches import EndBranch, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.errors import Code
from statemachine.feature_levels import (
    CHECKED_TAKEOVERS,
    LATE_TAKEOVER_UNDO,
    MODELS_SHARED_BY_BRANCHES,
    SUPPORTED_FEATURE_LEVEL,
)
from statemachine.schema.branches import BranchStatus
from statemachine.schema.work import WorkStatus
from statemachine.settings import Retention
from statemachine.settings.game_configs import Stage
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Output
from statemachine.work.project_versions import versions_in_use
from tests.statemachine.experiments.test_branches import NEW, OLD, RATE, SLOW, config, played, promoted, spec
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    add_work,
    assign_work,
    change_setting,
    complete_job,
    digest_of,
    given,
    join_node,
)

FAST = f"{CONFIG}.fast"


def learning(level=SUPPORTED_FEATURE_LEVEL, **settings):
    cluster = given(join_node("a", slots=50), change_setting(f"template/{TEMPLATE}", Template(("run",))), level=level)
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config(**settings)), *promoted("first"), *played("before"))
    return cluster


def take_over(cluster, branch, changes, model, previous):
    cluster.apply_steps(StartBranches((spec(branch, changes, group=model),)), *promoted(model, previous, branch))
    cluster.apply_steps(TakeOverBranch(branch, "better"))


@pytest.mark.parametrize("level", [CHECKED_TAKEOVERS - 1, SUPPORTED_FEATURE_LEVEL])
def test_undoing_a_take_over_restores_the_previous_champion(level):
    cluster = learning(level)
    take_over(cluster, SLOW, {}, "second", "first")
    assert cluster.state.index.champions[CONFIG] == digest_of("second")
    cluster.apply_steps(TakeBackBranch(SLOW, "chance"))
    assert cluster.state.index.champions[CONFIG] == digest_of("first")


def training(name, key, weights):
    output = Output("model.pt", digest_of(weights), 1_000, "model")
    return add_work(name, "training", config=key), assign_work(name, "a"), complete_job(name, 0, outputs=(output,))


@pytest.mark.parametrize(("stage", "kind", "name"), [("play", "model", "second"), ("show", "games", "ours")])
def test_files_of_a_finished_branch_use_the_programs_of_its_parent(stage, kind, name):
    cluster = learning(play=Stage(TEMPLATE), show=Stage(TEMPLATE))
    cluster.apply_steps(StartBranches((spec(),)), *played("ours", key=SLOW), *promoted("second", "first", SLOW))
    cluster.apply_steps(TakeOverBranch(SLOW, "better"))
    (digest,) = (digest for _, digest in cluster.state.index.artifacts[kind, SLOW])
    program = stage_programs.find_stage_program(cluster.state, stage, kind, digest, Template(("built-in",)))
    assert (program.config, program.program.argv) == (CONFIG, ("run",))


def test_the_code_of_a_finished_branch_is_protected_and_never_silently_left_out():
    cluster = learning()
    cluster.apply_steps(change_setting("retention", Retention(work_ms=10_000)))
    cluster.apply_steps(change_setting("project/othello", ProjectVersions((OLD, NEW), selected=OLD.digest)))
    cluster.apply_steps(StartBranches((spec(version=NEW.digest),)), *promoted("second", "first", SLOW))
    cluster.advance_time(1)
    cluster.apply_steps(EndBranch(SLOW, "completed", "done"))
    assert NEW.digest in versions_in_use(cluster.state)
    cluster.advance_time(11_000)
    assert NEW.digest not in versions_in_use(cluster.state)
    cluster.apply_steps(change_setting("project/othello", ProjectVersions((OLD,), selected=OLD.digest)))
    cluster.assert_refused(TakeOverBranch(SLOW, "late"), Code.CONFLICT, "projects update")
    assert queries.champion_digest(cluster.state, CONFIG) == digest_of("first")


@pytest.mark.parametrize(
    ("level", "status", "alerts"),
    [(SUPPORTED_FEATURE_LEVEL, BranchStatus.CANCELLED, 0), (CHECKED_TAKEOVERS - 1, BranchStatus.RUNNING, 1)],
)
def test_a_branch_whose_champion_was_deleted_does_not_run_unnoticed(level, status, alerts):
    cluster = learning(level)
    cluster.apply_steps(change_setting("retention", Retention(former_models=1)))
    take_over(cluster, SLOW, None, "second", "first")
    cluster.apply_steps(*promoted("third", "second"), *promoted("fourth", "third"), ForgetArtifact(digest_of("second")))
    cluster.apply_steps(AddHolder(digest_of("fourth"), "a"), TakeBackBranch(SLOW, "late"))
    assert cluster.state.branches[SLOW].status is status
    assert cluster.state.config(CONFIG) == config()
    assert [alarm.kind for alarm in find_state_alerts(cluster.state)].count("unserved_champion") == alerts


def test_undoing_a_take_over_replaces_a_champion_that_the_branch_has_gained_since():
    cluster = learning()
    take_over(cluster, SLOW, {}, "second", "first")
    cluster.apply_steps(*promoted("late", "second", SLOW), TakeBackBranch(SLOW, "chance"))
    statuses = [cluster.state.models[digest_of(name)].status for name in ("first", "second", "late")]
    assert statuses == ["champion", "champion", "former"]
    assert cluster.copy_via_snapshot().state.index.champions == cluster.state.index.champions


@pytest.mark.parametrize(
    ("level", "has_state", "delay_ms", "status"),
    [
        (SUPPORTED_FEATURE_LEVEL, True, 10_000, BranchStatus.CANCELLED),
        (SUPPORTED_FEATURE_LEVEL, True, 8_000, BranchStatus.RUNNING),
        (SUPPORTED_FEATURE_LEVEL, False, 10_000, BranchStatus.RUNNING),
        (LATE_TAKEOVER_UNDO - 1, True, 10_000, BranchStatus.RUNNING),
    ],
)
def test_a_branch_whose_training_states_have_expired_does_not_resume(level, has_state, delay_ms, status):
    cluster = learning(level)
    cluster.apply_steps(change_setting("retention", Retention(work_ms=10_000)))
    take_over(cluster, SLOW, {}, "second", "first")
    cluster.apply_steps(change_setting(f"template/{TEMPLATE}", Template(("run",), state=has_state)))
    cluster.advance_time(delay_ms).apply_steps(TakeBackBranch(SLOW, "late"))
    assert cluster.state.branches[SLOW].status is status
    assert queries.champion_digest(cluster.state, CONFIG) == digest_of("first")


def test_take_overs_are_undone_oldest_first():
    cluster = learning()
    take_over(cluster, SLOW, {}, "second", "first")
    take_over(cluster, FAST, {}, "third", "second")
    cluster.apply_steps(TakeBackBranch(SLOW, "chance"))
    assert cluster.apply_steps(TakeBackBranch(FAST, "chance"))["champion"] == digest_of("first")
    champions = cluster.copy_via_snapshot().state.index.champions
    assert champions == {CONFIG: digest_of("first"), SLOW: digest_of("second"), FAST: digest_of("third")}


def test_take_overs_that_changed_the_same_setting_are_undone_newest_first():
    cluster = learning()
    take_over(cluster, SLOW, {RATE: '"1e-4"'}, "second", "first")
    take_over(cluster, FAST, {RATE: '"1e-2"'}, "third", "second")
    cluster.assert_refused(TakeBackBranch(SLOW, "chance"), Code.CONFLICT)
    cluster.apply_steps(TakeBackBranch(FAST, "chance"), TakeBackBranch(SLOW, "chance"))
    assert cluster.state.config(CONFIG) == config()
    assert queries.champion_digest(cluster.state, CONFIG) == digest_of("first")


@pytest.mark.parametrize("from_scratch", [False, True])
def test_a_branch_may_train_the_same_weights_as_its_parent(from_scratch):
    cluster = learning()
    cluster.apply_steps(StartBranches((spec(anew=from_scratch),)), *training("same", SLOW, "first"))
    assert cluster.state.work["same"].status is WorkStatus.COMPLETED
    assert cluster.state.models[digest_of("first")].config == CONFIG
    assert queries.champion_digest(cluster.copy_via_snapshot().state, SLOW) == digest_of("first")


@pytest.mark.parametrize(
    ("level", "key"), [(MODELS_SHARED_BY_BRANCHES - 1, SLOW), (SUPPORTED_FEATURE_LEVEL, "hex8_3p")]
)
def test_the_same_weights_are_refused_for_another_game_and_below_level_4(level, key):
    cluster = learning(level)
    *start, completion = training("same", key, "first")
    cluster.apply_steps(StartBranches((spec(),)), *start)
    cluster.assert_refused(completion, Code.CONFLICT)
    cluster.assert_refused(RegisterArtifact(digest_of("first"), 1_000, "model", SLOW, "a"), Code.CONFLICT)
