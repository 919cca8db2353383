"""Runs the build commands of a project's code version, for example to create its Python environment."""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

from executors.jobs import build_errors

if TYPE_CHECKING:
    from statemachine.settings.projects import ProjectVersion
    from statemachine.settings.templates import Template

#: Number of bytes at the end of the build output that are searched for the cause of a failure.
_OUTPUT_TAIL_BYTES = 1024 * 1024


class BuildFailed(Exception):  # noqa: N818
    """A build command failed. The message contains the command and the end of its output."""

    #: The end of the build's log, if a node ran the build.
    log = ""


class BuildFailedOnNode(BuildFailed):
    """A build failed for a reason that says nothing about the code, such as a full disk."""


def run_build_commands(folder: Path, commands: Sequence[str], log: Path, environ: Mapping[str, str]) -> None:
    """Run the shell commands in order in `folder`, and append their output to `log`. This call blocks.

    Raises BuildFailed and OSError.
    """
    for command in commands:
        with log.open("a+b") as output:
            output.write(f"$ {command}\n".encode())
            output.flush()
            start_offset = output.tell()
            result = subprocess.run(
                ["/bin/sh", "-c", command], cwd=folder, env=dict(environ), check=False,
                stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT,
            )  # fmt: skip
            if result.returncode == 0:
                continue
            output.seek(max(start_offset, output.seek(0, 2) - _OUTPUT_TAIL_BYTES))
            output_tail = output.read().decode("utf-8", "replace")
        exit_description = f"exit code {result.returncode}" if result.returncode > 0 else f"signal {-result.returncode}"
        raise BuildFailed(build_errors.summarize_build_failure(command, exit_description, output_tail))


def get_python_environment_dir(python: str) -> str:
    """Return the environment directory whose bin/ contains the given Python interpreter."""
    return str(PurePosixPath(python).parent.parent)


def point_template_at_built_code(program: Template, version: ProjectVersion, tree: Path) -> Template:
    """Return a copy of the template that runs in the built source tree of a code version."""
    from msgspec.structs import replace  # Imported lazily, because the build process does not need it.

    if not version.python:
        return replace(program, project="", tree=str(tree))
    # Exclude the environment from each job's copy of the tree, because it works only at the path where it was built.
    excluded = (*program.leave_out, get_python_environment_dir(version.python))
    defaults = {**program.defaults, "python": str(tree / version.python)}
    return replace(program, project="", tree=str(tree), defaults=defaults, leave_out=excluded)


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
        run_build_commands(Path(_tree), _commands, Path("stdout.log"), os.environ)
        _precompile_bytecode(Path(_tree), _built_python, _template_python)
    except (BuildFailed, OSError) as error:
        sys.exit(str(error))
