"""Each command that stores a duration or a size echoes it, and warns on stderr about a doubtful spelling."""

from __future__ import annotations

import json
import shlex

import httpx
import pytest

from ringrift_cluster.cli.app import app
from ringrift_cluster.extensions.ssh_fleet.commands.node_options import parse_node_settings
from ringrift_cluster.projects import manifest
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.templates import Template
from tests.ringrift_cluster.cli.calls import runner
from tests.support.state_machine import change_setting, define_template

#: A command, a doubtful value for it, the echo of that value, and a clear spelling that the warning must contain.
CASES = [
    ("settings change timing hung_floor_ms={}", "2M", "33 min 20 s", "2min"),
    ('settings change timing \'lease_ms={{"default": "{}"}}\'', "20M", "20 min", "20min"),
    ("settings change template/run needs.ram_bytes={}", "16G", "14.9 GiB", "16GiB"),
    ('settings set timing \'{{"grace_ms": "{}"}}\'', "2M", "2 min", "2min"),
    ("configs set othello training.timeout_ms={}", "30M", "8 h 20 min", "30min"),
    ("configs set othello pause-after={}", "6M", "6 min", "6min"),
    ("configs copy othello other{} training.ram_bytes={}", "16", "16 B", "16GiB"),
    ("pause othello --after {}", "90M", "1 h 30 min", "1h30min"),
    ("resume othello --pause-after {}", "90M", "1 h 30 min", "1h30min"),
    ("work add custom --template run --needs ram_bytes={}", "16G", "16 GiB", "16GB"),
    ("run --detach --timeout {} -- true", "30M", "30 min", "30min"),
    ("run --detach --needs ram_bytes={} -- true", "16", "16 B", "16GiB"),
    ("nodes drain gpu-1 --deadline {}", "90M", "1 h 30 min", "1h30min"),
    ("nodes gpus drain gpu-1 GPU-0 --for-s {}", "5M", "5 min", "5min"),
    ("cluster tokens add t{} --expires-s {}", "7", "7 s", "7d"),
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

    def invoke_command(line, text=None):
        result = runner.invoke(app, shlex.split(line), env={"RINGRIFT_API": url}, input=text)
        assert result.exit_code == 0, (result.output, result.exception)
        return result

    return invoke_command


@pytest.mark.parametrize(("command", "doubtful", "echo", "clear"), CASES)
def test_a_command_echoes_the_stored_value_and_warns(invoke, command, doubtful, echo, clear):
    result = invoke(command.format(doubtful, doubtful))
    assert any(echo in line for line in result.output.splitlines() if clear not in line)
    assert clear in result.stderr
    assert clear not in invoke(command.format(clear, clear)).stderr


@pytest.mark.parametrize(("command", "doubtful", "echo", "clear"), CASES)
def test_json_output_stays_one_value(invoke, command, doubtful, echo, clear):
    line = command.format(doubtful, doubtful)
    result = invoke(line.replace(" -- ", " --json -- ") if " -- " in line else f"{line} --json")
    json.loads(result.stdout)
    assert clear in result.stderr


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
    assert "2GiB" in invoke("work add --file -", json.dumps(build_document("read", "2G"))).stderr
    sizes = {name: item.spec.needs.ram_bytes for name, item in voter.machine.state.work.items()}
    assert sizes == {"posted": 2 * 2**30, "read": 2 * 2**30}


def test_the_values_of_a_project_file_are_found(tmp_path):
    (tmp_path / manifest.FILE).write_text(
        'configs = ["g"]\n[training]\ngrace_ms = "2M"\nneeds = { ram_bytes = 16 }\nparams = { move_ms = 8 }\n'
        '[loop.selfplay]\njob_ms = "1min"\n'
    )
    amounts = {value.name: value.amount for value in manifest.read_unit_values(tmp_path)}
    assert amounts == {"training.grace_ms": 120_000, "training.needs.ram_bytes": 16, "loop.selfplay.job_ms": 60_000}


def test_fleet_commands_check_node_settings(capsys):
    assert parse_node_settings(["store_bytes=500G"], validate=True) == {"store_bytes": "500G"}
    printed = capsys.readouterr()
    assert printed.out == ""
    assert "465.7 GiB" in printed.err
    assert "500GB" in printed.err
