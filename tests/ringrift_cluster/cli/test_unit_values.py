"""Each command that stores a duration or a size echoes it, and refuses a value that is probably a mistake."""

from __future__ import annotations

import json
import shlex
from copy import deepcopy
from unittest.mock import ANY

import httpx
import pytest

from ringrift_cluster.cli.app import app
from ringrift_cluster.projects import manifest
from statemachine.settings import Retention
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.templates import Template
from tests.ringrift_cluster.cli.calls import runner
from tests.support.state_machine import change_setting, define_template

#: A command, a mistaken value for it, a spelling that the error must show, and the echo of that spelling.
CASES = [
    ("settings change timing hung_floor_ms={}", "2M", "2min", "2 min"),
    ("settings change timing timeout_ms.export={}", "8", "8ms", "8 ms"),
    ('settings change timing \'lease_ms={{"default": "{}"}}\'', "20M", "20min", "20 min"),
    ("settings change template/run needs.ram_bytes={}", "16G", "16GB", "14.9 GiB"),
    ('settings set timing \'{{"grace_ms": "{}"}}\'', "2M", "2min", "2 min"),
    ("configs set othello training.timeout_ms={}", "30M", "30000000ms", "8 h 20 min"),
    ("configs set othello pause-after={}", "6M", "6min", "6 min"),
    ("configs copy othello other training.ram_bytes={}", "16", "16B", "16 B"),
    ("pause othello --after {}", "90M", "90min", "1 h 30 min"),
    ("resume othello --pause-after {}", "90M", "90min", "1 h 30 min"),
    ("work add custom --template run --needs ram_bytes={}", "16G", "16GiB", "16 GiB"),
    ("work add custom --template run --needs ram_bytes={}", "16", "16B", "16 B"),
    ("run --detach --timeout {} -- true", "30M", "30min", "30 min"),
    ("run --detach --needs ram_bytes={} -- true", "16", "16B", "16 B"),
    ("nodes drain gpu-1 --deadline {}", "90M", "90min", "1 h 30 min"),
    ("nodes gpus drain gpu-1 GPU-0 --for-s {}", "5M", "5min", "5 min"),
    ("cluster tokens add t --expires-s {}", "7", "7s", "7 s"),
]


@pytest.fixture
def invoke(voter, url):
    stage = Stage("run", {"move_ms": "100"})
    config = GameConfig(stage, Selfplay(Stage("builtin")), Training(stage), Gate(stage))
    argv = ("python", "-m", "executors.workloads.selfplay", "--simulations", "{simulations}")
    voter.commit_commands(
        define_template("run"),
        change_setting("template/builtin", Template(argv, defaults={"simulations": "8"})),
        change_setting("config/othello", config),
    )

    def invoke_command(line, text=None, *, is_refused=False):
        result = runner.invoke(app, shlex.split(line), env={"RINGRIFT_API": url}, input=text)
        assert result.exit_code in ((1, 2) if is_refused else (0,)), (result.output, result.exception)
        return result

    return invoke_command


@pytest.mark.parametrize(("command", "mistake", "spelling", "echo"), CASES)
def test_a_command_refuses_a_mistake_and_accepts_the_suggested_spelling(
    invoke, voter, command, mistake, spelling, echo
):
    tables = deepcopy(voter.machine.state.tables) | {"cluster": ANY}
    assert spelling in invoke(command.format(mistake), is_refused=True).stderr
    assert voter.machine.state.tables == tables
    assert echo in invoke(command.format(spelling)).output


def test_a_stored_tiny_value_survives_other_changes(invoke, voter):
    voter.commit_commands(change_setting("retention", Retention(work_ms=30)))
    invoke("settings change retention rejected_models=1")
    invoke("settings set retention -", invoke("settings show retention").stdout)
    assert voter.machine.state.retention == Retention(work_ms=30, rejected_models=1)


@pytest.mark.parametrize(
    "command", ["configs set othello training.move_ms=8", "settings change config/othello gate.stage.params.move_ms=8M"]
)
def test_a_job_parameter_has_no_known_unit(invoke, command):
    assert invoke(command).stderr == ""


def test_settings_change_normalizes_a_parameter_of_a_built_in_program(invoke, voter):
    invoke("settings change config/othello selfplay.stage.params.simulations=1e3 gate.stage.params.move_ms=1e3")
    invoke("settings change template/builtin defaults.simulations=32.0")
    state = voter.machine.state
    assert state.config("othello").selfplay.stage.params["simulations"] == "1000"
    assert state.config("othello").gate.stage.params["move_ms"] == "1e3"
    assert state.template("builtin").defaults["simulations"] == "32"


@pytest.mark.parametrize("wrap", [lambda item: item, lambda item: [item], lambda item: {"items": [item]}])
def test_work_items_accept_units_in_needs(invoke, voter, url, wrap):
    def build_document(work_id, size):
        return wrap({"work_type": "custom", "work_id": work_id, "template": "run", "needs": {"ram_bytes": size}})

    assert httpx.post(f"{url}/work/add", json=build_document("posted", "2GiB")).is_success
    assert httpx.post(f"{url}/work/add", json=build_document("refused", "much")).json()["code"] == "invalid"
    invoke("work add --file -", json.dumps(build_document("refused", 2)), is_refused=True)
    invoke("work add --file -", json.dumps(build_document("read", "2B")))
    sizes = {name: item.spec.needs.ram_bytes for name, item in voter.machine.state.work.items()}
    assert sizes == {"posted": 2 * 2**30, "read": 2}


def test_the_durations_of_a_project_file_are_found(tmp_path):
    (tmp_path / manifest.FILE).write_text(
        'configs = ["g"]\n[training]\ngrace_ms = "2min"\nneeds = { ram_bytes = "1GB" }\nparams = { move_ms = 8 }\n'
        "[loop.selfplay]\njob_ms = 60000\n"
    )
    amounts = {entry.path: entry.value for entry in manifest.read_durations(tmp_path)}
    assert amounts == {"training.grace_ms": 120_000, "loop.selfplay.job_ms": 60_000}
