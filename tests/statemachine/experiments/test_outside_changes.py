"""Which changes an undecided experiment records, and which of them cost it its verdict."""

from __future__ import annotations

import pytest
from msgspec import UNSET

from statemachine.commands import AttributedCommand
from statemachine.commands.branches import CompareBranch, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.models import PromoteModel, RollbackModel
from statemachine.commands.origins import Purpose
from statemachine.feature_levels import OUTSIDE_CHANGES
from statemachine.origins import build_pipeline_origin
from statemachine.settings.game_configs import Gate, Selfplay, Stage, Step, Training
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.templates import Template
from statemachine.types import Evidence
from tests.statemachine.experiments import test_populations as populations
from tests.statemachine.experiments.test_branch_comparisons import END, start_parent
from tests.statemachine.experiments.test_branches import NEW, OLD, RATE, SLOW, config, promoted, spec
from tests.support.state_machine import CONFIG, TEMPLATE, change_setting, digest_of, train_candidate

FAST = f"{CONFIG}.fast"
CHAMPION = f"the champion of {CONFIG}"
ROLLBACK = RollbackModel(CONFIG, digest_of("first"), digest_of("second"), "it is weaker")


def set_config(**fields):
    return change_setting(f"config/{CONFIG}", config(**fields))


def set_rate(rate):
    return set_config(training=Training(Stage(TEMPLATE, {"learning_rate": rate, "steps": "50"})))


def set_template(*argv, **fields):
    return change_setting(f"template/{TEMPLATE}", Template(("run", *argv), **fields))


def select(version):
    return change_setting("project/engine", ProjectVersions((OLD, NEW), version.digest))


def shuffle(size):
    return set_config(steps=(Step("shuffle", Stage(TEMPLATE, {"size": size})),))


def start(*specs, setup=()):
    return after(start_parent(), *setup, StartBranches(specs or (spec(),)))


def after(cluster, *steps):
    cluster.apply_steps(*steps)
    return cluster


def read_changes(cluster, key=SLOW):
    """Return whether each recorded change withholds the verdict."""
    changes = cluster.copy_via_snapshot().state.branches[key].outside_changes or {}
    return {field: change.is_decisive for field, change in changes.items()}


PROJECT = (select(OLD), set_template(project="engine"))
SIZE, DEPTH = "steps.shuffle.stage.params.size", "training.stage.params.depth"


@pytest.mark.parametrize(
    ("branch", "setup", "change", "expected"),
    [
        (spec(), (), set_rate("0.1"), {RATE: True}),
        (spec(), (), set_rate("3e-4"), {RATE: True}),
        (spec(), (), set_config(weight=20), {"weight": False}),
        (spec(), (), set_template("--fast"), {f"template/{TEMPLATE}": False}),
        (spec(), (), change_setting("template/unused", Template(("run",))), {}),
        (spec(), (), change_setting("config/other", config(weight=20)), {}),
        (spec(), PROJECT, select(NEW), {"version": False}),
        (spec(version=NEW.digest), PROJECT, select(NEW), {"version": True}),
        (spec(changes={SIZE: '"2"'}), (shuffle("1"),), shuffle("3"), {SIZE: True}),
    ],
)
def test_a_setting_spoils_an_experiment_if_it_reaches_only_one_side(branch, setup, change, expected):
    cluster = start(branch, setup=setup)
    result = cluster.apply_steps(change)
    assert read_changes(cluster) == expected
    assert result.get("experiments") == ({SLOW: any(expected.values())} if expected else None)


def test_the_default_of_a_template_counts_like_the_parameter():
    cluster = start(spec(changes={DEPTH: '"2"'}), setup=[set_template(defaults={"depth": "1"})])
    cluster.apply_steps(set_template(defaults={"depth": "3"}))
    assert read_changes(cluster)[DEPTH]


def test_a_change_that_disables_the_branch_spoils_it():
    cluster = start(spec(changes={"training.games_between": "2000"}))
    cluster.apply_steps(set_config(selfplay=Selfplay(Stage(TEMPLATE), ahead_games=1_000)))
    assert not cluster.state.config(SLOW).enabled
    assert cluster.state.branches[SLOW].is_spoiled


def test_undoing_a_change_does_not_restore_the_verdict():
    cluster = after(start(), set_rate("0.1"), set_rate("0.001"))
    assert cluster.state.branches[SLOW].outside_changes[RATE].values == ("0.1", "0.001")
    assert cluster.state.branches[SLOW].is_spoiled


def test_a_template_is_recorded_without_its_contents():
    cluster = after(start(), set_template("--password=swordfish"))
    assert "swordfish" not in repr(cluster.state.branches[SLOW])


@pytest.mark.parametrize("key", [CONFIG, SLOW])
def test_a_manual_promotion_on_either_side_spoils_an_experiment(key):
    cluster = after(start(), *promoted("second", "first", key))
    assert cluster.last.value["experiments"] == {SLOW: True}
    assert read_changes(cluster) == {f"the champion of {key}": True}


def test_only_a_manual_rollback_counts():
    setup = [set_config(gate=Gate(Stage(TEMPLATE), promote="always"))]
    automatic = (
        *train_candidate("second"),
        PromoteModel(CONFIG, digest_of("second"), digest_of("first"), Evidence(kind="ungated")),
    )
    regression = AttributedCommand(build_pipeline_origin(Purpose.REGRESSION_CHECK), ROLLBACK)
    assert read_changes(after(start(setup=setup), *automatic, regression)) == {}
    assert read_changes(after(start(setup=setup), *automatic, ROLLBACK)) == {CHAMPION: True}


def test_with_control_runs_the_parent_matters_only_through_its_settings():
    cluster = start(spec(), spec(f"{SLOW}-control", {}, control=True))
    assert "experiments" not in cluster.apply_steps(*promoted("second", "first"))
    assert cluster.apply_steps(set_rate("0.1"))["experiments"] == {SLOW: True}


def test_the_promotion_of_a_branch_spoils_the_others_and_its_rollback_also_itself():
    cluster = start(spec(), spec(FAST, {"weight": "5"}, group="fast"))
    assert cluster.apply_steps(TakeOverBranch(SLOW, "good"))["experiments"] == {FAST: True}
    assert (read_changes(cluster), read_changes(cluster, FAST)) == ({}, {CHAMPION: True, RATE: False})
    assert cluster.apply_steps(TakeBackBranch(SLOW, "bad"))["experiments"] == {FAST: True, SLOW: True}


def test_changes_count_until_the_comparison_is_final():
    assert read_changes(after(start(), END, set_rate("0.1"))) == {RATE: True}
    assert read_changes(after(start(), END, CompareBranch(SLOW), set_rate("0.1"))) == {}


def test_a_population_records_changes_and_continues():
    cluster = after(populations.population(), set_rate("0.1"))
    assert read_changes(cluster, populations.WEAK) == {RATE: False}


def test_an_earlier_level_records_nothing():
    cluster = after(start_parent(OUTSIDE_CHANGES - 1), StartBranches((spec(),)), set_rate("0.1"))
    assert (cluster.state.branches[SLOW].outside_changes, cluster.last.value) == (UNSET, {"version": 2})
