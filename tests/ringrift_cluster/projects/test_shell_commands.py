"""Tests of how the `run` keys of stages and of [build] are interpreted, with real shells."""

from __future__ import annotations

import os
import random
import shlex
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from executors.agent.interactive.trial import Trial
from executors.jobs.project_build import BuildFailed, run_build_commands
from ringrift_cluster.projects.manifest_tables import BuildCommands
from ringrift_cluster.projects.shell_commands import (
    build_stage_argv,
    find_built_interpreter_path,
    prepare_build_commands,
)
from statemachine.settings.templates import Template
from tests.support.messages import raises_with

AWKWARD = "a  b; echo $HOME `id` * 'c\" \\ {x}"


@pytest.mark.parametrize(
    "run",
    [
        "python a.py && python b.py",
        "python a.py||true",
        "python a.py | gzip",
        "python a.py >{out}/games.jsonl",
        "python a.py 2>&1",
        "python a.py; python b.py",
        "python a.py &",
        "X=1 python a.py",
        "cd src",
        "python a.py ~/book.bin",
        "python a.py --threads $OMP_NUM_THREADS",
        'python a.py "${HOME}/x"',
        "python a.py $(date)",
        "python a.py # it's fast",
        "  python a.py\n  python b.py\n",
        "python a.py\n./export.sh\n",
        ("python", "a.py", "&&", "true"),
        ("python a.py", "python b.py"),
    ],
)
def test_shell_syntax_without_a_shell_is_refused(run: str | tuple[str, ...]) -> None:
    with pytest.raises(ValueError, match="shell = true"):
        build_stage_argv(run, shell=False)


@pytest.mark.parametrize(
    ("run", "argv"),
    [
        ("python3 a.py \\\n  --x 1", ["{python}", "a.py", "--x", "1"]),
        ("\n  ./a\n    book.bin\n  --x {out}\n", ["./a", "book.bin", "--x", "{out}"]),
        ("""./a '$X && ~' "a|b" c\\>d e~ f#g h&i 5$""", ["./a", "$X && ~", "a|b", "c>d", "e~", "f#g", "h&i", "5$"]),
        ('env A=1 sh -c "a $A > b"', ["env", "A=1", "sh", "-c", "a $A > b"]),
        (("python", "my play.py", "$X"), ["{python}", "my play.py", "$X"]),
    ],
)
def test_a_plain_command_is_split_into_arguments(run: str | tuple[str, ...], argv: list[str]) -> None:
    assert build_stage_argv(run, shell=False) == argv


def test_any_quoted_arguments_are_passed_unchanged() -> None:
    rng = random.Random(1)
    for _ in range(300):
        words = ["./a", *("".join(rng.choices("ab '\"$&|<>;~#*{}", k=rng.randrange(6))) for _ in range(3))]
        assert build_stage_argv(shlex.join(words), shell=False) == words


def rendered(script: str, place: Path) -> tuple[str, ...]:
    inputs = {name: place / name for name in ("games-0", "games-1")}
    for path in inputs.values():
        path.touch()
    template = Template(tuple(build_stage_argv(script, shell=True)))
    return Trial(place / "a job", template, {"text": AWKWARD}, inputs).rendered.argv


@pytest.mark.parametrize(
    ("script", "lines"),
    [
        ("""printf '%s\\n' {text} "<{text}>" '<{text}>'""", [AWKWARD, f"<{AWKWARD}>", f"<{AWKWARD}>"]),
        ('echo "$(printf %s/ {text})"', [f"{AWKWARD}/"]),
        ("""echo '{"a": {"b": {"c": 1}}}' '{{"a": {{"b": 1}}}}'""", ['{"a": {"b": {"c": 1}}} {"a": {"b": 1}}']),
        ("f() { echo {{1..2}} | awk '{if ($1) {print $2}}'; }; f", ["2"]),
        ("cat <<END\n{text}\nEND", [AWKWARD]),
        ("X=2  # it's {unknown}\necho ${X} | awk '{print $1}' > {out}/x && cat {out}/x", ["2"]),
        ('for file in --in={each:games}; do basename -- "$file"; done', ["games-0", "games-1"]),
        ("python -Sc 'import sys; print(sys.executable)'", [str(Path(sys.executable).with_name("python"))]),
    ],
)
def test_a_script_receives_values_as_plain_arguments(script: str, lines: list[str], tmp_path: Path) -> None:
    result = subprocess.run(rendered(script, tmp_path), capture_output=True, text=True, check=True)
    assert result.stdout.splitlines() == lines


@pytest.mark.parametrize("script", ["false\ntrue", "false | cat", "false && true"])
def test_a_script_fails_with_any_of_its_commands(script: str, tmp_path: Path) -> None:
    assert subprocess.run(rendered(script, tmp_path), check=False).returncode == 1


def test_a_stopped_script_waits_for_its_program_and_starts_no_other(tmp_path: Path) -> None:
    program = "import signal as s; s.pthread_sigmask(0, [15]); print(flush=True); s.sigwait([15]); print('saved')"
    argv = rendered(f'python -Sc "{program}"\necho next', tmp_path)
    with subprocess.Popen(argv, stdout=subprocess.PIPE, start_new_session=True) as shell:
        assert shell.stdout is not None
        shell.stdout.readline()
        os.killpg(shell.pid, signal.SIGTERM)
        assert (shell.stdout.read(), shell.wait()) == (b"saved\n", 143)


def test_a_script_cannot_repeat_two_different_arguments() -> None:
    with raises_with(ValueError, "{each:a} {each:b}"):
        build_stage_argv("cat {each:a} {each:b}", shell=True)


def build(run: str | tuple[str, ...], folder: Path) -> None:
    run_build_commands(folder, prepare_build_commands(BuildCommands(run)), folder / "log", os.environ)


@pytest.mark.parametrize(
    "run", ["false\ntouch built", "false; touch built", ("export A=1", "false && true", "touch built")]
)
def test_a_build_stops_at_the_first_failure(run: str | tuple[str, ...], tmp_path: Path) -> None:
    with pytest.raises(BuildFailed):
        build(run, tmp_path)
    assert not (tmp_path / "built").exists()


@pytest.mark.parametrize(
    "activate",
    [". ./activate", "source ./activate", "true && export A=1", "A=1", "A=$(echo 1)", 'eval "$(cat activate)"'],
)
def test_build_commands_share_variables_but_start_in_the_project(activate: str, tmp_path: Path) -> None:
    (tmp_path / "activate").write_text("A=1")
    build((activate, "mkdir sub && cd sub", "echo $A > built"), tmp_path)
    assert (tmp_path / "built").read_text() == "1\n"


def test_a_build_command_that_only_changes_the_directory_is_refused() -> None:
    with raises_with(ValueError, "cd src"):
        prepare_build_commands(BuildCommands(("cd src", "make")))


@pytest.mark.parametrize(
    ("run", "environment"),
    [
        ("virtualenv -p python3.11 env", "env"),
        ("python3 -m venv --prompt az env", "env"),
        ("python3 -m venv env\nenv/bin/pip install virtualenv numpy", "env"),
        ("uv venv --python 3.12\n# python3 -m venv old", ".venv"),
        ("python3 -m virtualenv \\\n 'my env' 2>/dev/null", "my env"),
        ("sh -c 'python3 -m venv env'", "env"),
    ],
)
def test_the_directory_of_a_new_environment_is_found(run: str, environment: str) -> None:
    assert find_built_interpreter_path(BuildCommands(run)) == f"{environment}/bin/python"


@pytest.mark.parametrize("shell", [False, True])
@pytest.mark.parametrize("argument", ["x={Skill Level}", "'x={Skill Level}'", '"x={Skill Level}"'])
def test_a_placeholder_may_contain_spaces(tmp_path: Path, argument: str, shell: bool) -> None:
    template = Template(argv=tuple(build_stage_argv(f"printf '[%s]' {argument} y", shell=shell)))
    command = Trial(tmp_path, template, {"Skill Level": AWKWARD}, {}).rendered
    assert subprocess.check_output(command.argv, text=True) == f"[x={AWKWARD}][y]"
