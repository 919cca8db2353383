"""Runs the build commands of a project's code version, for example to create its Python environment."""

from __future__ import annotations

import contextlib
import os
import re
import select
import subprocess
import sys
from collections.abc import Mapping, Sequence
from io import FileIO
from pathlib import Path, PurePosixPath
from typing import IO, TYPE_CHECKING

from executors.jobs import build_errors, python_tools

if TYPE_CHECKING:
    from statemachine.settings.projects import ProjectVersion
    from statemachine.settings.templates import Template

#: Number of bytes at the end of the build output that are searched for the cause of a failure.
_OUTPUT_TAIL_BYTES = 1024 * 1024
#: One read of this size empties a pipe.
_MAX_PIPE_BYTES = 1024 * 1024
_EXIT_POLL_S = 0.02


class BuildFailed(Exception):  # noqa: N818
    """A build command failed. The message contains the command and the end of its output."""

    #: The end of the build's log, if a node ran the build.
    log = ""


class BuildFailedOnNode(BuildFailed):
    """A build failed for a reason that says nothing about the code, such as a full disk."""


def run_build_commands(folder: Path, commands: Sequence[str], log: Path | None, environ: Mapping[str, str]) -> None:
    """Run the shell commands in order in `folder`, and append their output to `log`, or else to stdout. Blocks.

    The commands write to a pipe, so `> /dev/stdout` cannot truncate the log. Raises BuildFailed and OSError.
    """
    read_end, write_end = os.pipe()
    with (
        os.fdopen(read_end, "rb", buffering=0) as pipe,
        os.fdopen(write_end, "wb"),
        log.open("ab") if log is not None else contextlib.nullcontext(sys.stdout.buffer) as output,
    ):
        for command in commands:
            output.write(f"$ {command}\n".encode())
            output.flush()
            process = subprocess.Popen(
                ["/bin/sh", "-c", command], cwd=folder, env=dict(environ),
                stdin=subprocess.DEVNULL, stdout=write_end, stderr=subprocess.STDOUT,
            )  # fmt: skip
            try:
                output_tail = _copy_output_until_exit(process, pipe, output)
            finally:
                process.kill()  # This has no effect unless the copy was interrupted.
                code = process.wait()
            if code:
                exit_description = f"exit code {code}" if code > 0 else f"signal {-code}"
                raise BuildFailed(build_errors.summarize_build_failure(command, exit_description, output_tail))


def _copy_output_until_exit(process: subprocess.Popen[bytes], pipe: FileIO, output: IO[bytes]) -> str:
    """Return the end of the output. The pipe may never end, because a command can leave a build server running."""
    tail = b""
    has_exited = False
    while not has_exited:
        has_exited = process.poll() is not None  # Check before reading, so that no final output is missed.
        if select.select([pipe], [], [], 0 if has_exited else _EXIT_POLL_S)[0]:
            data = pipe.read(_MAX_PIPE_BYTES)
            output.write(data)
            output.flush()
            tail = (tail + data)[-_OUTPUT_TAIL_BYTES:]
    return tail.decode("utf-8", "replace")


def get_python_environment_dir(python: str) -> str:
    """Return the environment directory whose bin/ contains the given Python interpreter."""
    return str(PurePosixPath(python).parent.parent)


def run_version_build(tree: Path, python: str, commands: Sequence[str], log: Path | None) -> None:
    """Run the `run` commands of [build], which create the interpreter `python` unless that is empty. Blocks."""
    run_build_commands(tree, commands, log, python_tools.build_installer_environment(python, commands, os.environ))


def find_built_python(version: ProjectVersion, tree: Path) -> str:
    """Return the path of a built version's interpreter, relative to its tree, or an empty string."""
    return version.python or python_tools.find_poetry_python(version.build, tree)


def point_template_at_built_code(program: Template, version: ProjectVersion, tree: Path) -> Template:
    """Return a copy of the template that runs in the built source tree of a code version."""
    # Imported lazily, because the build process does not need msgspec.
    from msgspec.structs import replace

    from executors.jobs.environment import PYTHON_VARIABLE

    python = find_built_python(version, tree)
    if not python:
        return replace(program, project="", tree=str(tree))
    # Exclude the environment from each job's copy of the tree, because it works only at the path where it was built.
    excluded = (*program.leave_out, get_python_environment_dir(python))
    defaults = {**program.defaults, "python": str(tree / python)}
    env = python_tools.build_job_uv_variables(version.build, program.argv, program.env)
    if python_tools.find_poetry_python(version.build, tree):
        env |= {PYTHON_VARIABLE: "{python}", **python_tools.build_poetry_variables(os.environ)}
    return replace(program, project="", tree=str(tree), defaults=defaults, leave_out=excluded, env=env | program.env)


def _precompile_bytecode(tree: Path, built_python: str, template_python: str) -> None:
    """Precompile Python bytecode in the tree for the jobs' interpreter. It is copied with the sources, so jobs start
    faster. Tests are skipped, because jobs do not import them.
    """
    python = str(tree / built_python) if built_python else template_python or sys.executable
    excluded = r"/tests?/" + (rf"|^\./{re.escape(get_python_environment_dir(built_python))}/" if built_python else "")
    command = [python, "-m", "compileall", "-q", "-x", excluded, "."]
    with contextlib.suppress(OSError):  # The job reports a missing interpreter.
        subprocess.run(command, cwd=tree, check=False, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


if __name__ == "__main__":
    _tree, _built_python, _template_python, *_commands = sys.argv[1:]
    try:
        run_version_build(Path(_tree), _built_python, _commands, None)
        _built_python = _built_python or python_tools.find_poetry_python(_commands, Path(_tree))
        _precompile_bytecode(Path(_tree), _built_python, _template_python)
    except (BuildFailed, OSError) as error:
        sys.exit(str(error))
