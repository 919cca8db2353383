"""`configs set` switches a config to independent stages, and a size that a user sets stays fixed."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.sizing.bounds import Bound
from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.configs import ResizeConfig
from statemachine.commands.models import PromoteModel
from statemachine.settings import codec
from statemachine.settings.branches import build_branch_config
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import Evidence, Sizes
from tests.support.state_machine import change_setting, define_template, digest_of, join_node

STAGE = Stage("run")
CONFIG = GameConfig(STAGE, Selfplay(STAGE, ahead_games=400), Training(STAGE, 200), Gate(STAGE))
SWITCH = "pacing=independent"


@pytest.fixture
def state(voter):
    voter.commit_commands(define_template("run"), replace(change_setting("config/othello", CONFIG), by="adopt"))
    return voter.machine.state


def set_values(cli, *values):
    result = json.loads(cli("configs", "set", "othello", *values, "--json"))
    return {value["path"]: (value["old"], value["new"]) for value in result["values"]}


def get_fixed_sizes(state):
    return state.stored_configs["othello"].training.fixed_sizes


def test_the_switch_lists_the_sizes_that_it_makes_automatic(cli, state):
    set_values(cli, "window_games=900")
    changes = set_values(cli, SWITCH, "groups_per_job=5")
    assert {path for path, (_, new) in changes.items() if new == "auto"} == {
        *("selfplay.games_per_job", "selfplay.job_ms", "selfplay.stock", "selfplay.ahead_games"),
        "training.games_between",
    }
    assert changes["training.games_between"] == ("200", "auto")
    assert get_fixed_sizes(state) == ("groups_per_job", "window_games")


def test_a_size_is_fixed_until_it_is_set_to_auto(cli, voter, state):
    set_values(cli, SWITCH)
    voter.commit_commands(ResizeConfig("othello", Sizes(games_between=700)))
    assert cli("configs", "get", "othello", "games_between") == "700\n"
    assert set_values(cli, "games_between=5000") == {"training.games_between": ("auto", "5000")}
    assert state.config("othello").training.games_between == 5_000 < state.config("othello").selfplay.ahead_games
    set_values(cli, "games_between=300")
    assert set_values(cli, "games_between= AUTO") == {"training.games_between": ("300", "auto")}
    assert state.config("othello").training.games_between == 700
    assert state.stored_configs["othello"].training.games_between == CONFIG.training.games_between
    assert state.config_controls["othello"].overrides.keys() == {"training.pacing"}


@pytest.mark.parametrize("value", ["stock=0", "games_per_job=7", "job_ms=5m", "groups_per_job=90", "window_games=9"])
def test_auto_undoes_any_fixed_size(cli, state, value):
    set_values(cli, "job_ms=20s")
    set_values(cli, SWITCH, "job_ms=auto")
    automatic_config = state.stored_configs["othello"]
    set_values(cli, value)
    assert (state.config("othello").selfplay.job_ms == 0) is value.startswith("games_per_job")
    set_values(cli, value.partition("=")[0] + "=auto")
    assert state.stored_configs["othello"] == automatic_config


def test_an_automatic_stock_restarts_self_play_that_was_stopped_in_lockstep(cli, state):
    set_values(cli, "stock=0")
    set_values(cli, SWITCH, "stock=auto")
    assert state.config("othello").selfplay.stock > 0


def test_an_update_of_the_project_keeps_a_size_automatic_that_its_file_sets(cli, voter, state):
    training = replace(CONFIG.training, pacing="independent", fixed_sizes=("ahead_games", "games_between"))
    project_config = replace(CONFIG, training=training)
    voter.commit_commands(replace(change_setting("config/othello", project_config), by="adopt"))
    set_values(cli, "ahead_games=auto")
    set_values(cli, "window_games=900")
    merged = build_branch_config("othello", codec.encode(project_config), state.config_controls["othello"].overrides)
    assert merged.training.fixed_sizes == ("games_between", "window_games")


def test_setting_the_initial_value_fixes_it(cli, state):
    set_values(cli, SWITCH)
    assert json.loads(cli("configs", "set", "othello", "games_between=200", "--json"))["changed"]
    assert get_fixed_sizes(state) == ("games_between",)


def test_an_edit_of_the_setting_also_fixes_a_size(cli, state):
    set_values(cli, SWITCH)
    cli("settings", "change", "config/othello", "selfplay.job_ms=5m")
    assert get_fixed_sizes(state) == ("games_per_job",)


@pytest.mark.parametrize("values", ["games_between=auto", "pacing=fast", f"{SWITCH} fixed_sizes=epochs", "weight=auto"])
def test_invalid_pacing_changes_nothing(cli, state, values):
    cli("configs", "set", "othello", *values.split(), code=1)
    assert state.stored_configs["othello"] == CONFIG


@pytest.mark.usefixtures("state")
def test_a_limit_on_candidates_requires_lockstep(cli):
    cli("configs", "set", "othello", SWITCH, "max_candidates=3", code=1)
    cli("configs", "set", "othello", "max_candidates=3")


def test_status_names_the_command_for_a_config_that_leaves_machines_idle(cli, voter, state):
    model = digest_of("first")
    voter.commit_commands(join_node("big", slots=16), RegisterArtifact(model, 9, "model", "othello", "big"))
    voter.commit_commands(PromoteModel("othello", model, "", Evidence("initial")))
    for output in (cli("status"), cli("configs", "show", "othello")):
        assert SWITCH in output
    set_values(cli, SWITCH)
    assert SWITCH not in cli("status")


def test_each_automatic_size_is_shown_with_its_reason(cli, state):
    set_values(cli, SWITCH, "groups_per_job=5")
    parameters = json.loads(cli("configs", "show", "othello", "--json"))["config"]["parameters"]
    reasons = {entry["name"]: entry["automatic_reason"] for entry in parameters if entry["automatic_reason"]}
    assert reasons.keys() == {entry["name"] for entry in parameters if entry["automatic_text"]}
    assert (reasons["games_between"], "groups_per_job" in reasons) == (Bound.UNMEASURED.value, False)
    rows = {line.split()[0]: line for line in cli("configs", "show", "othello").splitlines() if line}
    assert all(reason in rows[name] for name, reason in reasons.items())
