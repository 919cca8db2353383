"""The role that a placeholder gets from its position in a template."""

from __future__ import annotations

import shlex

import pytest

from executors.jobs.placeholder_roles import PlaceholderRole, classify_template_placeholders
from ringrift_cluster.projects.shell_commands import build_stage_argv
from statemachine.settings.templates import Template

COMMANDS = {
    PlaceholderRole.PROGRAM: [
        "{x}",
        "{x:.py} --games 1",
        "/opt/{x}/engine",
        "{python} {x}",
        "{python} -u -W ignore {x}",
        "python3.12 -m {x}",
        "python -m tools.{x}",
        "python -c {x}",
        "python -{x} train.py",
        "env A=1 python {x}",
        "nice -n 5 /opt/{x}/engine",
        "wrapper --quiet python {x}",
        "{python} -m torch.distributed.run --nnodes=1 {x}.py",
        "bash -eo pipefail {x}",
        "sh -c {x}",
        "sh -c 'true && {x} --games 1'",
        "sh -c 'cd {x}; ./run'",
        "sh -c 'echo \"$({x})\"'",
        "sh -c 'if true; then A=1 {x}; fi'",
        "sh -c '2>/dev/null {x}'",
        "ssh host {x}",
    ],
    PlaceholderRole.SETUP: [
        "timeout {x} engine",
        "env {x}",
        "env -u A {x}",
        "env LD_PRELOAD={x} engine",
        "uv run --with {x} train.py",
        "{python} -m torch.distributed.run --nnodes={x} train.py",
        "python -c 'print({x})'",
        "sh -c 'A={x} engine'",
        "sh -c 'export A={x}; engine'",
        "sh -c 'echo {x} | sh'",
        "sh -c 'exec \"$@\"' sh {x}",
        "sh -c 'for name in {x}; do $name; done'",
        "sh -c \"python -c 'import {x}'\"",
    ],
    PlaceholderRole.SHELL_TEXT: ["sh -c 'engine --games {x}'", "bash -lc 'engine > {x}'", "sh -c 'engine $1' sh {x}"],
    PlaceholderRole.ARGUMENT: [
        "engine {x}",
        "{python} -m engine --games {x}",
        "{python} -c pass {x}",
        "timeout 5 engine {x}",
        "torchrun --nnodes 1 train.py {x}",
        "bash run.sh {x}",
        "engine {y}{x}",
    ],
    PlaceholderRole.VALUE: ["engine --games={x}"],
}
SCRIPTS = {
    PlaceholderRole.PROGRAM: [
        "{x} --games 1",
        "make\npython {x}",
        "source {x}",
        'eval "engine {x}"',
        "true | '{x}'",
        "cd {x}",
    ],
    PlaceholderRole.SETUP: ["A={x} engine", "python - <<END\nimport {x}\nEND"],
    PlaceholderRole.SHELL_TEXT: ["bash -c 'engine {x}'", "[[ {x} -gt 1 ]]"],
    PlaceholderRole.ARGUMENT: [
        "python train.py --games {x}",
        "cd {tree} && {python} {tree}/train.py \\\n  {x} # {x}",
        "export PATH=$HOME/bin:$PATH\nengine {y} '{x}' {each:games}",
    ],
}


@pytest.mark.parametrize(("command", "role"), [(text, role) for role, texts in COMMANDS.items() for text in texts])
def test_the_role_in_a_command(command: str, role: PlaceholderRole):
    words = tuple(shlex.split(command))
    assert classify_template_placeholders(Template(argv=words))["x"] is role
    assert classify_template_placeholders(Template(argv=("true",), result=words))["x"] is role


@pytest.mark.parametrize(("script", "role"), [(text, role) for role, texts in SCRIPTS.items() for text in texts])
def test_the_role_in_the_script_of_a_project(script: str, role: PlaceholderRole):
    assert classify_template_placeholders(Template(argv=tuple(build_stage_argv(script, shell=True))))["x"] is role


def test_the_most_powerful_use_decides():
    roles = classify_template_placeholders(Template(argv=("engine", "{x}", "{y}"), env={"A": "{x}"}, cwd="/opt/{y}"))
    assert (roles["x"], roles["y"]) == (PlaceholderRole.SETUP, PlaceholderRole.PROGRAM)


@pytest.mark.parametrize(
    "argv", [("sh", "{each:x}"), ("sh", "{inputs:x}"), build_stage_argv("sh {each:x}", shell=True)]
)
def test_a_list_of_inputs_has_a_role(argv: tuple[str, ...]):
    assert classify_template_placeholders(Template(argv=tuple(argv)))["x*"] is PlaceholderRole.PROGRAM


@pytest.mark.parametrize("name", ["program", "referee_program", "script", "command", "checkout", "options"])
def test_a_name_marks_an_argument_as_code(name: str):
    assert (
        classify_template_placeholders(Template(argv=("referee", f"--engine={{{name}}}")))[name]
        is PlaceholderRole.PROGRAM
    )
