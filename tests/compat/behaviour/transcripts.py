"""Runs a script step by step, and notes the exit code and the effects of each step."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import msgspec

from tests.compat.behaviour.effects import EffectReader, Rows
from tests.compat.behaviour.shell import DIRECTORY, create_shell, run_cluster

#: The value of a field that a step has removed, or that does not exist.
ABSENT = "<absent>"


class Step(msgspec.Struct, omit_defaults=True):
    command: str
    exit_code: int
    #: The text of a step marked `output`, or the type of each top-level field that `--json` prints.
    output: dict[str, str] = {}
    changes: Rows = {}
    #: Explains a difference. It is neither recorded nor compared.
    stderr: str = ""


def read_script(name: str) -> str:
    return (DIRECTORY / "scripts" / f"{name}.sh").read_text()


def list_commands(script_text: str) -> list[str]:
    """Return the steps of a script. An indented line continues the previous step."""
    return re.findall(r"^[^#\s].*(?:\n +.*)*", script_text, re.MULTILINE)


def has_mark(command: str, mark: str) -> bool:
    return command.endswith(f"  # {mark}")


def find_changes(before: Rows, after: Rows) -> Rows:
    changes: Rows = {}
    for key in sorted(before.keys() | after.keys()):
        old_fields = before.get(key, {})
        new_fields = dict.fromkeys(old_fields, ABSENT) | after.get(key, {})
        if changed := {name: value for name, value in new_fields.items() if old_fields.get(name, ABSENT) != value}:
            changes[key] = changed
    return changes


def _describe_json(text: str) -> dict[str, str]:
    try:
        value: Any = json.loads(text, parse_int=float)
    except ValueError:
        return {"type": "not JSON"}
    fields = value if isinstance(value, dict) else {"type": value}
    return {name: type(field).__name__ for name, field in fields.items() if field is not None}


def run_script(name: str, client_environment: dict[str, str], node_tree: Path, directory: Path) -> list[Step]:
    """Run a script against a new cluster, whose options are in the script's comment `# cluster:`."""
    script_text = read_script(name)
    header = "".join(re.findall(r"^# cluster:.*", script_text, re.MULTILINE))
    options = {option: int(value) for option, value in re.findall(r"(\w+)=(\d+)", header)}
    steps = []
    with run_cluster(node_tree, directory, **options) as cluster:
        shell = create_shell(client_environment, cluster)
        reader = EffectReader(cluster, script_text)
        rows: Rows = {}
        for command in list_commands(script_text):
            result = shell.run(command)
            step = Step(command, result.returncode, stderr=result.stderr[-600:])
            if not has_mark(command, "offline"):
                try:
                    previous_rows, rows = rows, reader.read_rows()
                except Exception as error:
                    error.add_note(f"after this step of {name}.sh: {command}")
                    raise
                step.changes = find_changes(previous_rows, rows)
            if has_mark(command, "output"):
                step.output = {"text": reader.normalize_text(result.stdout)}
            elif command.endswith(" --json"):
                step.output = _describe_json(result.stdout)
            steps.append(step)
    return steps


def locate_recording(version: str, script: str) -> Path:
    return DIRECTORY / "recorded" / version / f"{script}.jsonl"


def read_recording(version: str, script: str) -> list[Step]:
    return msgspec.json.Decoder(Step).decode_lines(locate_recording(version, script).read_bytes())


def write_recording(version: str, script: str, steps: list[Step]) -> None:
    path = locate_recording(version, script)
    path.parent.mkdir(exist_ok=True)
    recorded_steps = [msgspec.structs.replace(step, stderr="") for step in steps]
    path.write_bytes(msgspec.json.Encoder(order="deterministic").encode_lines(recorded_steps))
