"""Experiment branches: inherited state, own state, and take-over by the parent, including its undo."""

from __future__ import annotations

import msgspec
import pytest

from statemachine import queries
from statemachine.accounting import spending
from statemachine.commands.branches import (
    BranchSpec,
    EndBranch,
    StartBranches,
    TakeBackBranch,
    TakeOverBranch,
)
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.commands.matches import RecordMatch
from statemachine.commands.models import PromoteModel
from statemachine.errors import Code
from statemachine.evaluation.elo import compute_rankings, get_config_match_results
from statemachine.schema.branches import BranchStatus
from statemachine.schema.figures import Spent
from statemachine.schema.models import ModelStatus
from statemachine.schema.work import WorkStatus
from statemachine.settings import branches as branch_settings
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Step, Training
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Evidence
from statemachine.work.project_versions import version_for_new_job
from statemachine.work.window import select_training_window
from tests.support.state_machine import (
    CONFIG,
    TEMPLATE,
    add_work,
    assign_work,
    build_pair_result,
    change_setting,
    claim_work,
    complete_job,
    digest_of,
    games_file,
    given,
    join_node,
    participant,
    start_job,
    train_candidate,
)

SLOW = f"{CONFIG}.slow"
RATE = "training.stage.params.learning_rate"
OLD, NEW = (ProjectVersion(digit * 64) for digit in "ab")


def config(**more):
    stage = Stage(TEMPLATE)
    training = Training(Stage(TEMPLATE, params={"learning_rate": "0.001", "steps": "50"}))
    return GameConfig(
        **{"initial": stage, "selfplay": Selfplay(stage), "training": training, "gate": Gate(stage), **more}
    )


def spec(branch=SLOW, changes=None, **more):
    changes = {RATE: '"3e-4"'} if changes is None else changes
    return BranchSpec(branch, CONFIG, more.pop("group", "slow"), changes, **more)


def played(name, games=10, key=CONFIG):
    """Return steps that produce a file of games."""
    return (
        add_work(name, config=key),
        assign_work(name, "a"),
        complete_job(name, games, outputs=(games_file(name, games),)),
    )


def promoted(name, previous="", key=CONFIG):
    """Return steps that promote a model to champion."""
    evidence = Evidence(kind="operator", note="it is") if previous else Evidence(kind="initial")
    return *train_candidate(name, key), PromoteModel(
        key, digest_of(name), digest_of(previous) if previous else "", evidence
    )


def learning(**settings):
    """A cluster whose config has a champion and a file of games."""
    cluster = given(join_node("a", slots=50), change_setting(f"template/{TEMPLATE}", Template(("run",))))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config(**settings)), *promoted("first"), *played("before"))
    return cluster


def names(files):
    return [file.name.removesuffix(".npz") for file in files]


def test_a_branch_inherits_everything_that_it_does_not_override():
    cluster = learning()
    cluster.apply_steps(StartBranches((spec(),)), *played("after"), *played("own", key=SLOW))
    state = cluster.state
    assert queries.champion_digest(state, SLOW) == digest_of("first")
    assert names(select_training_window(state, SLOW, 1_000)) == ["before", "own"]
    assert names(select_training_window(state, CONFIG, 1_000)) == ["before", "after"]
    assert state.config(SLOW).training.stage.params == {"config": CONFIG, "learning_rate": "3e-4", "steps": "50"}
    assert state.config(SLOW).selfplay.stage.params == {"config": CONFIG}
    assert (state.totals[SLOW].games, state.totals[SLOW].champion_game_count) == (10, 20)


def test_inherited_settings_follow_the_parent_even_after_a_restart():
    cluster = learning()
    cluster.apply_steps(
        StartBranches((spec(),)),
        change_setting(f"config/{CONFIG}", config(weight=33, gate=Gate(Stage(TEMPLATE), elo1=50))),
    )
    for state in (cluster.state, cluster.copy_via_snapshot().state):
        assert state.config(SLOW).weight == 33
        assert state.config(SLOW).gate.elo1 == 50
        assert state.config(SLOW).training.stage.params["learning_rate"] == "3e-4"


def test_branch_overrides_take_precedence_over_the_schedule():
    stage = Stage(TEMPLATE, params={"learning_rate": "0.001"})
    rules = Training(stage, steps_per_thousand_games=50, params_by_games={0: {"learning_rate": "0.1", "decay": "1"}})
    cluster = learning(training=rules)
    cluster.apply_steps(StartBranches((spec(changes={RATE: '"3e-4"', "training.stage.params.steps": '"7"'}),)))
    training = cluster.state.config(SLOW).training
    assert training.params_by_games == {0: {"decay": "1"}}
    assert training.steps_per_thousand_games == 0
    assert cluster.state.config(CONFIG).training == rules


def test_a_step_is_entered_by_its_name():
    step = Step("export", Stage(TEMPLATE, params={"format": "a"}))
    cluster = learning(steps=(step,))
    cluster.apply_steps(StartBranches((spec(changes={"steps.export.stage.params.format": '"b"'}),)))
    assert cluster.state.config(SLOW).steps[0].stage.params == {"config": CONFIG, "format": "b"}


def test_a_change_below_the_first_model_makes_other_nets():
    assert branch_settings.changes_model_architecture(["weight", "initial.params.channels"])
    assert not branch_settings.changes_model_architecture([RATE])


def test_a_branch_does_nothing_while_its_changes_do_not_fit_its_parent():
    cluster = learning()
    cluster.apply_steps(StartBranches((spec(changes={"selfplay.ahead_games": "2000"}),)))
    assert cluster.state.config(SLOW).enabled
    training = Training(Stage(TEMPLATE), games_between=3_000)
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config(training=training)))
    assert not cluster.state.config(SLOW).enabled
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config()))
    assert cluster.state.config(SLOW).enabled


def test_its_models_are_rated_together_with_those_of_its_parent():
    cluster = learning()
    cluster.apply_steps(StartBranches((spec(),)), *promoted("second", "first", SLOW))
    cluster.apply_steps(
        RecordMatch("m", SLOW, build_pair_result(participant("second"), participant("first"), wins=20, losses=10))
    )
    table = get_config_match_results(cluster.state, SLOW)
    assert table.standings == get_config_match_results(cluster.state, CONFIG).standings
    assert [row.participant for row in compute_rankings(table)] == [participant("second")]
    assert [row.participant for row in compute_rankings(get_config_match_results(cluster.state, CONFIG))] == [
        participant("first")
    ]
    everyone = compute_rankings(msgspec.structs.replace(table, config=""))
    assert [row.participant for row in everyone] == [participant("second"), participant("first")]


def test_a_promotion_in_one_leaves_the_champion_of_the_other():
    cluster = learning()
    cluster.apply_steps(StartBranches((spec(),)), *promoted("ours", "first", SLOW))
    assert queries.champion_digest(cluster.state, CONFIG) == digest_of("first")
    assert queries.champion_digest(cluster.state, SLOW) == digest_of("ours")
    cluster.apply_steps(*promoted("theirs", "first"))
    for state in (cluster.state, cluster.copy_via_snapshot().state):
        assert queries.champion_digest(state, CONFIG) == digest_of("theirs")
        assert queries.champion_digest(state, SLOW) == digest_of("ours")
        assert state.models[digest_of("first")].status is ModelStatus.FORMER


def test_a_from_scratch_branch_has_the_games_but_no_champion():
    cluster = learning()
    cluster.apply_steps(StartBranches((spec(changes={"initial.params.channels": '"96"'}, anew=True),)))
    assert queries.champion_digest(cluster.state, SLOW) == ""
    totals = cluster.state.totals[SLOW]
    assert (totals.generations, totals.untrained_game_count) == (0, 10)
    assert names(select_training_window(cluster.state, SLOW, 1_000)) == ["before"]


def test_branches_that_share_their_games_learn_from_those_of_their_group():
    cluster = learning()
    mine, other, alone = (f"{CONFIG}.{name}" for name in ("p-1", "p-2", "alone"))
    cluster.apply_steps(
        StartBranches(
            (spec(mine, group="p", shares_games=True), spec(other, group="p", shares_games=True), spec(alone))
        )
    )
    cluster.apply_steps(*played("x", key=mine), *played("y", key=other), *played("z", key=alone), *played("later"))
    assert names(select_training_window(cluster.state, mine, 1_000)) == ["before", "x", "y"]
    assert names(select_training_window(cluster.state, alone, 1_000)) == ["before", "z"]


def test_its_jobs_run_its_own_version_of_the_project():
    cluster = learning()
    cluster.apply_steps(change_setting("project/othello", ProjectVersions((OLD, NEW), selected=OLD.digest)))
    cluster.apply_steps(change_setting(f"template/{TEMPLATE}", Template(("run",), project="othello")))
    cluster.apply_steps(
        StartBranches((spec(changes={}, version=NEW.digest),)), *played("ours", key=SLOW), *played("theirs")
    )
    assert [cluster.state.jobs[f"{name}.1"].version for name in ("ours", "theirs")] == [NEW.digest, OLD.digest]
    assert version_for_new_job(cluster.state, cluster.state.template(TEMPLATE), CONFIG) == OLD.digest


def test_taking_over_moves_settings_version_champion_and_games_in_one_step_and_back():
    cluster = learning()
    cluster.apply_steps(change_setting("project/othello", ProjectVersions((OLD, NEW), selected=OLD.digest)))
    cluster.apply_steps(
        StartBranches((spec(version=NEW.digest),)), *played("ours", key=SLOW), *promoted("second", "first", SLOW)
    )
    before = {name: cluster.state.settings[name].value for name in (f"config/{CONFIG}", "project/othello")}
    ours = cluster.state.models[digest_of("second")]
    cluster.apply_steps(add_work("open", config=SLOW), TakeOverBranch(SLOW, "it learns faster"))
    state = cluster.state
    assert queries.champion_digest(state, CONFIG) == queries.champion_digest(state, SLOW) == digest_of("second")
    assert state.models[digest_of("second")].generation == 2
    assert state.config(CONFIG).training.stage.params["learning_rate"] == "3e-4"
    assert state.project("othello").selected == NEW.digest
    assert names(select_training_window(state, CONFIG, 1_000)) == ["before", "ours"]
    assert state.config(SLOW) is None
    assert state.work["open"].status is WorkStatus.CANCELLED
    assert cluster.apply_steps(TakeOverBranch(SLOW, "again"))["repeat"]
    cluster.apply_steps(TakeBackBranch(SLOW, "it was chance"))
    for state in (cluster.state, cluster.copy_via_snapshot().state):
        assert queries.champion_digest(state, CONFIG) == digest_of("first")
        assert {name: state.settings[name].value for name in before} == before
        assert names(select_training_window(state, CONFIG, 1_000)) == ["before"]
        assert state.branches[SLOW].status is BranchStatus.RUNNING
        assert queries.champion_digest(state, SLOW) == digest_of("second")
        assert state.models[digest_of("second")] == ours
    assert cluster.apply_steps(TakeOverBranch(SLOW, "no, it was none"))["champion"] == digest_of("second")
    assert queries.champion_digest(cluster.state, CONFIG) == digest_of("second")


def test_undoing_a_take_over_resumes_a_branch_that_was_running():
    cluster = learning()
    cluster.apply_steps(StartBranches((spec(),)), TakeOverBranch(SLOW, "why not"))
    assert cluster.state.branches[SLOW].finished_at_ms
    cluster.advance_time(5)
    cluster.apply_steps(TakeBackBranch(SLOW, "it was chance"))
    row = cluster.state.branches[SLOW]
    assert (row.status, row.finished_at_ms, row.reason) == (BranchStatus.RUNNING, 0, "")
    assert row.started_at_ms == cluster.state.now_ms


def test_what_changed_since_is_not_taken_back():
    cluster = learning()
    cluster.apply_steps(
        StartBranches((spec(),)), TakeOverBranch(SLOW, "why not"), change_setting(f"config/{CONFIG}", config(weight=5))
    )
    cluster.assert_refused(TakeBackBranch(SLOW, "no"), Code.CONFLICT, f"config/{CONFIG}")
    assert cluster.state.config(CONFIG).weight == 5


def test_changes_that_no_longer_fit_are_not_taken_over():
    cluster = learning()
    cluster.apply_steps(StartBranches((spec(changes={"selfplay.ahead_games": "2000"}),)))
    cluster.apply_steps(
        change_setting(f"config/{CONFIG}", config(training=Training(Stage(TEMPLATE), games_between=3_000)))
    )
    cluster.assert_refused(TakeOverBranch(SLOW, "why not"), Code.INVALID, "ahead_games")
    cluster.assert_refused(TakeBackBranch(SLOW, "why not"), Code.ILLEGAL_TRANSITION, SLOW)
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config(steps=(Step("export", Stage(TEMPLATE)),))))
    export = f"{CONFIG}.export"
    cluster.apply_steps(
        StartBranches((spec(export, {"steps.export.stage.priority": "7"}),)),
        change_setting(f"config/{CONFIG}", config()),
    )
    assert not cluster.state.config(export).enabled
    cluster.assert_refused(TakeOverBranch(export, "why not"), Code.INVALID, "steps")


def test_a_control_run_without_a_champion_changes_nothing_when_it_is_taken_over():
    cluster = learning()
    before = dict(cluster.state.settings)
    cluster.apply_steps(StartBranches((spec(changes={}, control=True),)), TakeOverBranch(SLOW, "why not"))
    assert dict(cluster.state.settings) == before
    assert queries.champion_digest(cluster.state, CONFIG) == digest_of("first")
    cluster.apply_steps(TakeBackBranch(SLOW, "why not"))
    assert queries.champion_digest(cluster.state, CONFIG) == digest_of("first")


def test_the_end_of_a_branch_cancels_its_items_and_tests_and_nothing_of_others():
    cluster = learning()
    cluster.apply_steps(
        StartBranches((spec(),)),
        *train_candidate("c", SLOW),
        add_work("w", config=SLOW),
        add_work("r", config=SLOW),
        add_work("o"),
    )
    cluster.apply_steps(add_work("x", "export", SLOW, depends_on=("w",)))
    cluster.apply_steps(assign_work("r", "a"), start_job("r"))
    cluster.apply_steps(StartGauntlet("t", SLOW, digest_of("c"), participant("first")))
    cluster.apply_steps(EndBranch(SLOW, "completed", "its time is used"))
    status = {name: str(cluster.state.work[name].status) for name in ("w", "r", "o")}
    assert status == {"w": "cancelled", "r": "cancelled", "o": "pending"}
    assert cluster.state.gauntlets["t"].status == "superseded"
    assert cluster.state.config(SLOW) is None
    assert cluster.apply_steps(EndBranch(SLOW, "cancelled", "again")) == BranchStatus.COMPLETED
    cluster.assert_refused(EndBranch(SLOW, "over", "again"), Code.INVALID, "completed")


@pytest.mark.parametrize(
    ("wrong", "said"),
    [
        (spec(f"{CONFIG}.x", changes={"training.stage.params": "5"}), "params"),
        (spec(f"{CONFIG}.x", changes={"weight.x": "5"}), "weight.x"),
        (spec("other"), f"{CONFIG}."),
        (spec(f"{CONFIG}.x", version="c" * 64), "c" * 12),
        (spec(f"{CONFIG}.taken"), f"{CONFIG}.taken"),
    ],
)
def test_an_invalid_branch_is_rejected_and_none_of_its_group_starts(wrong, said):
    cluster = learning()
    cluster.apply_steps(change_setting(f"config/{CONFIG}.taken", config()))
    cluster.assert_refused(StartBranches((spec(), wrong)), Code.INVALID, said)


def test_a_branch_of_an_unknown_config_is_refused_by_its_name():
    learning().assert_refused(StartBranches((BranchSpec("chess.x", "chess", "x"),)), Code.NOT_FOUND, "config/chess")


def test_a_repeat_starts_nothing_and_other_content_is_refused():
    cluster = learning()
    start = StartBranches((spec(),))
    cluster.apply_steps(start)
    assert cluster.apply_steps(start)["repeat"]
    cluster.assert_refused(StartBranches((spec(changes={}),)), Code.CONFLICT, SLOW)
    cluster.assert_refused(StartBranches((spec(f"{CONFIG}.b"), spec(f"{CONFIG}.b"))), Code.INVALID)
    cluster.assert_refused(change_setting(f"config/{SLOW}", config()), Code.CONFLICT, SLOW)


def test_without_a_champion_only_a_branch_that_starts_anew_can_begin():
    cluster = given(change_setting(f"config/{CONFIG}", config()))
    cluster.assert_refused(StartBranches((spec(),)), Code.CONFLICT, CONFIG)
    cluster.apply_steps(StartBranches((spec(anew=True),)))
    assert cluster.state.branches[SLOW].model == ""


def test_a_finished_branch_can_be_taken_over_and_equal_values_stay():
    cluster = learning()
    cluster.apply_steps(StartBranches((spec(),)), EndBranch(SLOW, "completed", "its time is used"))
    rate = Training(Stage(TEMPLATE, params={"learning_rate": "3e-4"}))
    cluster.apply_steps(change_setting(f"config/{CONFIG}", config(training=rate)))
    version = cluster.state.settings[f"config/{CONFIG}"].version
    assert cluster.apply_steps(TakeOverBranch(SLOW, "it learns faster"))["settings"] == []
    cluster.apply_steps(TakeBackBranch(SLOW, "it was chance"))
    assert cluster.state.settings[f"config/{CONFIG}"].version == version
    assert cluster.state.branches[SLOW].status is BranchStatus.COMPLETED


def test_machine_time_counts_by_the_speed_of_the_machine_and_ratings_count_nothing():
    cluster = learning()
    cluster.apply_steps(StartBranches((spec(),)))
    state = cluster.state

    def spent(worker, games, key):
        """Return the machine time that a job of 8 seconds adds."""
        before = state.totals[key].spent.machine_ms
        work = f"{key}-{worker}-{before}"
        cluster.apply_steps(add_work(work, config=key), claim_work(work, worker, configs=(key,)), start_job(work))
        cluster.advance_time(8_000).apply_steps(complete_job(work, games))
        return state.totals[key].spent.machine_ms - before

    assert spent("fast", 100, CONFIG) == 8_000
    spent("slow", 25, CONFIG)
    assert spent("slow", 25, SLOW) == 2_000
    assert spent("unmeasured", 7, SLOW) == 8_000
    cluster.apply_steps(add_work("e", "evaluation", SLOW), assign_work("e", "a"), start_job("e"))
    cluster.advance_time(8_000, beating=("a",))
    assert spending.compute_job_spending(state, cluster.job("e")) == Spent()


def test_ending_a_branch_does_not_stop_the_running_jobs_of_its_parent():
    cluster = learning()
    cluster.apply_steps(StartBranches((spec(),)), add_work("parent"), assign_work("parent", "a"), start_job("parent"))
    item = cluster.state.work["parent"]
    cluster.apply_steps(EndBranch(SLOW, "cancelled", "no longer needed"))
    assert cluster.state.work["parent"] == item


def test_a_take_over_does_not_change_a_project_without_the_version_of_the_branch():
    cluster = learning()
    cluster.apply_steps(change_setting("project/othello", ProjectVersions((NEW,), selected=NEW.digest)))
    cluster.apply_steps(change_setting("project/another", ProjectVersions((OLD,), selected=OLD.digest)))
    other_project = cluster.state.settings["project/another"]
    cluster.apply_steps(StartBranches((spec(version=NEW.digest),)), TakeOverBranch(SLOW, "it learns faster"))
    assert cluster.state.settings["project/another"] == other_project
