"""The command lines and job programs of earlier releases work with the fields that later levels have added."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.compat.behaviour.effects import EffectReader
from tests.compat.behaviour.shell import create_shell, run_cluster
from tests.compat.behaviour.transcripts import read_recording
from tests.compat.upgrade import ROOT

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-behaviour")]

#: Takes the version of the client and a command that must succeed, and returns the output.
RunCommand = Callable[[str, str], str]
TEMPLATE = "template/connect-four-training"
CONFIG = "config/connect-four"


@pytest.fixture
def run_command(start_client: Callable[[str], dict[str, str]], tmp_path: Path) -> Iterator[RunCommand]:
    with run_cluster(ROOT, tmp_path / "cluster") as cluster:

        def run_with_client(version: str, command: str) -> str:
            result = create_shell(start_client(version), cluster).run(command)
            assert result.returncode == 0, f"{command}\n{result.stderr}"
            return result.stdout

        yield run_with_client


def read_setting(run_command: RunCommand, name: str) -> Any:
    return json.loads(run_command("current", f"ringrift-node settings show {name} --json"))["value"]


def register_changed_stage(run_command: RunCommand, version: str, subcommand: str, argument: str) -> None:
    """Add an argument to the training stage, so that the command line must write the stage's template."""
    run_command(version, f"sed -i 's/train.sh/train.sh {argument}/' connect-four/ringrift.toml")
    run_command(version, f"ringrift-node projects {subcommand} connect-four --no-try")
    assert argument in read_setting(run_command, TEMPLATE)["argv"]


def test_command_line_of_0_6_keeps_a_field_of_level_7(run_command: RunCommand) -> None:
    run_command("current", """sed -i '/^.training.$/a stdio = "files"' connect-four/ringrift.toml""")
    run_command("current", "ringrift-node projects add connect-four --no-try")
    # The older command line refuses the key, so its checkout does not have it.
    run_command("0.6.0", "sed -i /^stdio/d connect-four/ringrift.toml")

    for subcommand, argument in (("update", "first"), ("add", "second"), ("add --reset", "third")):
        register_changed_stage(run_command, "0.6.0", subcommand, argument)
        assert read_setting(run_command, TEMPLATE)["stdio"] == "files", subcommand

    run_command("0.6.0", "ringrift-node projects add chess --no-try")
    assert read_setting(run_command, "config/chess")["evaluation_only"]
    run_command("0.6.0", "ringrift-node configs set connect-four epochs=5")
    assert read_setting(run_command, CONFIG)["training"]["stage"]["params"]["epochs"] == "5"
    run_command("0.6.0", f"ringrift-node settings change {TEMPLATE} nice=5")
    template = read_setting(run_command, TEMPLATE)
    assert (template["nice"], template["stdio"]) == (5, "files")


def test_command_line_of_0_5_works_while_no_config_uses_level_6(run_command: RunCommand) -> None:
    run_command("0.5.0", "ringrift-node projects add connect-four --no-try")
    register_changed_stage(run_command, "0.5.0", "update", "first")
    register_changed_stage(run_command, "0.5.0", "add", "second")
    run_command("0.5.0", "ringrift-node projects add chess --no-try")
    assert read_setting(run_command, "config/chess")["evaluation_only"]
    assert read_setting(run_command, CONFIG)["training"]["pacing"] == "lockstep"


def test_programs_that_fail_with_pipes_complete_with_files(
    start_client: Callable[[str], dict[str, str]], tmp_path: Path
) -> None:
    programs = ("sync-stdout", "tell-stdout", "reopen-stdout", "exit-early")
    with run_cluster(ROOT, tmp_path / "cluster", cpu_slots=2) as cluster:
        shell = create_shell(start_client("current"), cluster)
        for program in programs:
            shell.run(f"""run_program {program} '"stdio": "files"'""").check_returncode()
        rows = EffectReader(cluster, " ".join(programs)).read_rows()
    recorded_steps = {step.command: step for step in read_recording("0.5.0", "programs-0.5")}
    for program in programs:
        recorded_item = recorded_steps[f"run_program {program}"].changes[f"work/{program}"]
        assert recorded_item.items() <= rows[f"work/{program}"].items()
