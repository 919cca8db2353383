"""The recordings belong to the scripts, and the comparison reports each kind of difference."""

from __future__ import annotations

import pytest

from tests.compat.behaviour.comparison import find_differences
from tests.compat.behaviour.effects import Rows
from tests.compat.behaviour.releases import RELEASES
from tests.compat.behaviour.shell import DIRECTORY
from tests.compat.behaviour.transcripts import Step, find_changes, list_commands, read_recording, read_script

BEFORE: Rows = {"config": {"weight": 10, "stock": 2}}
AFTER: Rows = {"config": {"weight": 30, "stock": 2}}


def build_run(rows: Rows, exit_code: int = 0, text: str = "30") -> list[Step]:
    return [Step("add", 0, changes=BEFORE), Step("set", exit_code, {"text": text}, find_changes(BEFORE, rows))]


@pytest.mark.parametrize(
    ("run", "subjects"),
    [
        (build_run(AFTER), []),
        (build_run({"config": {**AFTER["config"], "newer": 1}}), []),
        (build_run(BEFORE, exit_code=1), ["exit code"]),
        (build_run(AFTER, text="thirty"), ["output text"]),
        (build_run(BEFORE), ["config weight"]),
        (build_run({"config": {"weight": 30, "stock": 3}}), ["config stock"]),
        (build_run({"config": {**AFTER["config"], "params.epochs": "1"}}), ["config params.epochs"]),
        (build_run({**AFTER, "item": {"status": "pending"}}), ["item exists"]),
        (build_run({}), ["config weight", "config stock"]),
    ],
)
def test_everything_but_a_new_field_is_a_difference(run: list[Step], subjects: list[str]) -> None:
    assert [difference.subject for difference in find_differences(build_run(AFTER), run)] == subjects


@pytest.mark.parametrize("version", RELEASES)
def test_recordings_have_the_steps_of_their_scripts(version: str) -> None:
    for script in RELEASES[version].scripts:
        assert [step.command for step in read_recording(version, script)] == list_commands(read_script(script))


@pytest.mark.parametrize("version", RELEASES)
def test_job_programs_completed_in_their_release(version: str) -> None:
    steps = [step for script in RELEASES[version].scripts for step in read_recording(version, script)]
    programs = {step.command.split()[1]: step for step in steps if step.command.startswith("run_program")}
    assert {step.changes[f"work/{name}"]["status"] for name, step in programs.items()} == {"completed"}


def test_every_script_belongs_to_a_release() -> None:
    listed_scripts = {script for release in RELEASES.values() for script in release.scripts}
    assert {path.stem for path in (DIRECTORY / "scripts").iterdir()} == listed_scripts
