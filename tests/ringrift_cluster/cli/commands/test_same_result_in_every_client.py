"""A change of a setting has the same result through the REST API, the Python client and the command line."""

from __future__ import annotations

import json
from operator import attrgetter

import httpx
import pytest
from msgspec.structs import replace

from ringrift_cluster.client import Client, Invalid
from ringrift_cluster.protocol.setting_fields import find_parent_object
from statemachine.commands.configs import ResizeConfig
from statemachine.settings.automatic_sizes import FIXED_SIZES, SIZE_NAMES
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.templates import Template
from statemachine.types import Needs, Sizes
from tests.support.messages import mentions
from tests.support.state_machine import change_setting

NAME = "config/othello"
STAGE = Stage("run", needs=Needs())
TRAINING = Training(Stage("train"), 200, pacing="independent", params_by_games={1000: {"epochs": "2"}})
CONFIG = GameConfig(STAGE, Selfplay(STAGE, ahead_games=400), TRAINING, Gate(STAGE))
#: The errors of REST and of the Python client, and the failed check of a command's exit code.
REFUSALS = (httpx.HTTPStatusError, Invalid, AssertionError)
TRAINER = ("python", "-m", "executors.workloads.training", "--epochs", "{epochs}")


@pytest.fixture(autouse=True)
def state(voter):
    voter.commit_commands(
        change_setting("template/run", Template(argv=("true", "{depth}"), defaults={"depth": "3"})),
        change_setting("template/train", Template(argv=TRAINER, defaults={"epochs": "1"})),
        change_setting(NAME, CONFIG),
    )
    return voter.machine.state


@pytest.fixture
def client(url):
    with Client(url) as client:
        yield client


def build_edited_setting(client, values, name=NAME):
    setting = json.loads(bytes(client.setting(name).value))
    for path, value in values.items():
        find_parent_object(setting, path)[path.rpartition(".")[2]] = value
    return setting


def get_fixed_sizes(state, key="othello"):
    return state.stored_configs[key].training.fixed_sizes


@pytest.fixture(params=["REST", "change_setting", "config_set", "settings change", "configs set"])
def set_value(request, client, cli, url):
    """Return a function that sets one value of the config and returns the warnings."""

    def send_change(path, value):
        setting = build_edited_setting(client, {path: value})
        if request.param == "REST":
            response = httpx.put(f"{url}/settings/{NAME}", json={"value": setting}, trust_env=False)
            return response.raise_for_status().json().get("warnings", [])
        if request.param == "change_setting":
            return client.change_setting(NAME, setting).warnings
        if request.param == "config_set":
            return client.config_set("othello", {path: value}).warnings
        target = NAME if request.param == "settings change" else "othello"
        return json.loads(cli(*request.param.split(), target, f"{path}={value}", "--json")).get("warnings", [])

    return send_change


@pytest.mark.system
def test_each_changed_size_becomes_fixed(set_value, state):
    expected_sizes = set()
    for path, size in SIZE_NAMES.items():
        value = attrgetter(path)(CONFIG) + (1_000 if path.endswith("_ms") else 1)
        expected_sizes.add(size)
        assert set_value(path, value) == []
        assert set(get_fixed_sizes(state)) == expected_sizes
        assert attrgetter(path)(state.config("othello")) == value


def test_another_change_does_not_fix_the_sizes_that_the_cluster_chose(set_value, voter, state):
    voter.commit_commands(ResizeConfig("othello", Sizes(games_between=700)))
    assert set_value("weight", 7) == []
    assert state.stored_configs["othello"] == replace(CONFIG, weight=7)


def test_parameters_are_spelled_as_the_built_in_program_accepts_them(set_value, state):
    set_value("training.params_by_games.1000.epochs", "2e1")
    assert state.config("othello").training.params_by_games == {1000: {"epochs": "20"}}
    set_value("training.stage.params.epochs", "1e1")
    assert state.config("othello").training.stage.params == {"epochs": "10"}
    set_value("selfplay.stage.params.depth", "1e1")
    assert state.config("othello").selfplay.stage.params == {"depth": "1e1"}


def test_a_doubtful_value_causes_one_warning(set_value):
    for path, value, subject in [
        ("selfplay.stage.needs.cpu_slots", 99, "selfplay"),
        ("selfplay.stage.params.depth", "deep", "deep"),
    ]:
        (warning,) = set_value(path, value)
        assert mentions(warning, subject)


def test_a_mistaken_value_is_refused(set_value, state):
    for path, value in [
        ("gate.stage.needs.vram_bytes", 2**30),
        ("gate.stage.timeout_ms", 8),
        ("selfplay.stage.params.depth", "default"),
        ("training.max_candidates", 7),
    ]:
        with pytest.raises(REFUSALS):
            set_value(path, value)
    assert state.stored_configs["othello"] == CONFIG


def test_an_ineffective_value_can_return_to_its_default(set_value, voter, state):
    voter.commit_commands(change_setting(NAME, replace(CONFIG, training=replace(TRAINING, max_candidates=7))))
    set_value("training.max_candidates", TRAINING.max_candidates)
    assert state.stored_configs["othello"] == CONFIG


def test_a_parameter_that_the_command_line_refuses_is_stored_with_a_warning(client, state):
    name, value = "dept", "4"
    setting = build_edited_setting(client, {f"selfplay.stage.params.{name}": value})
    (warning,) = client.change_setting(NAME, setting).warnings
    assert name in warning
    assert state.config("othello").selfplay.stage.params == {name: value}
    assert client.change_setting(NAME, setting).warnings == []


def test_the_defaults_of_a_template_are_respelled_and_validated(client, state):
    name = "template/train"
    client.change_setting(name, build_edited_setting(client, {"defaults.epochs": "1e1"}, name))
    with pytest.raises(Invalid):
        client.change_setting(name, build_edited_setting(client, {"defaults.epochs": "1.5"}, name))
    assert state.template("train").defaults == {"epochs": "10"}


@pytest.mark.parametrize(
    ("key", "author", "pacing"),
    [("othello", "adopt", "independent"), ("new", "", "independent"), ("othello", "", "lockstep")],
    ids=["project registration", "new config", "lockstep"],
)
def test_writes_that_fix_no_size(client, state, key, author, pacing):
    setting = build_edited_setting(client, {"selfplay.stock": 9, "training.pacing": pacing})
    assert client.change_setting(f"config/{key}", setting, by=author).warnings == []
    assert state.stored_configs[key].selfplay.stock == 9
    assert get_fixed_sizes(state, key) == ()


def test_a_changed_list_of_fixed_sizes_applies_with_a_warning(client, state):
    client.change_setting(NAME, build_edited_setting(client, {"selfplay.stock": 9}))
    setting = build_edited_setting(client, {"training.games_between": 300, FIXED_SIZES: ["window_games"]})
    (warning,) = client.change_setting(NAME, setting).warnings
    assert mentions(warning, "stock", "games_between")
    assert get_fixed_sizes(state) == ("window_games",)


def test_a_retried_request_keeps_the_size_fixed(client, state, url):
    body = {"value": build_edited_setting(client, {"selfplay.stock": 9}), "request_id": "once"}
    for _ in range(2):
        response = httpx.put(f"{url}/settings/{NAME}", json=body, trust_env=False)
        assert "warnings" not in response.raise_for_status().json()
        assert get_fixed_sizes(state) == ("stock",)


def test_auto_restores_the_value_from_before_a_write(client, state):
    client.change_setting(NAME, build_edited_setting(client, {"selfplay.stock": 9}))
    client.config_set("othello", {"stock": "auto"})
    assert state.stored_configs["othello"] == CONFIG


def test_named_fields_count_even_if_their_values_are_unchanged(cli, state):
    cli("settings", "change", NAME, "selfplay.stock=9", f"{FIXED_SIZES}=[]")
    assert (state.config("othello").selfplay.stock, get_fixed_sizes(state)) == (9, ())
    cli("settings", "change", NAME, "selfplay.stock=9")
    assert get_fixed_sizes(state) == ("stock",)


def test_a_value_that_the_engine_does_not_read_is_refused(set_value, voter, state):
    argv = ("python", "-m", "executors.workloads.selfplay", "--engine", "{engine}", "--considered", "{considered}")
    template = Template(argv=argv, defaults={"engine": "policy-only", "considered": "4"})
    voter.commit_commands(change_setting("template/run", template))
    with pytest.raises(REFUSALS):
        set_value("selfplay.stage.params.considered", "8")
    assert state.stored_configs["othello"] == CONFIG
