"""Runs the build of a project's version: commands that make what its files lack, such as an environment."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING

from executors.jobs import error_summary

if TYPE_CHECKING:
    from statemachine.settings.projects import ProjectVersion
    from statemachine.settings.templates import Template

#: of its output, what is looked at for the reason of a failure
_END_BYTES = 16 * 1024


class BuildFailed(Exception):  # noqa: N818
    """Which command failed, and the end of what it said."""


def build(folder: Path, commands: Sequence[str], log: Path, environ: Mapping[str, str]) -> None:
    """Run the commands one after the other in the unpacked files, by the shell; blocks. What they say goes to `log`.

    Raises BuildFailed and OSError.
    """
    for command in commands:
        with log.open("a+b") as output:
            output.write(f"$ {command}\n".encode())
            output.flush()
            began = output.tell()
            done = subprocess.run(
                ["/bin/sh", "-c", command], cwd=folder, env=dict(environ), check=False,
                stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT,
            )  # fmt: skip
            if done.returncode == 0:
                continue
            output.seek(max(began, output.seek(0, 2) - _END_BYTES))
            said = output.read().decode("utf-8", "replace")
        how = f"exit code {done.returncode}" if done.returncode > 0 else f"signal {-done.returncode}"
        raise BuildFailed(error_summary.summarize(f"the build command `{command}` ended with {how}", said))


def _environment(python: str) -> str:
    """The folder that has it in its bin/."""
    return str(PurePosixPath(python).parent.parent)


def in_tree(program: Template, version: ProjectVersion, tree: Path) -> Template:
    """A template that runs in the built files of a version."""
    from msgspec.structs import replace  # a build itself does not need it

    if not version.python:
        return replace(program, project="", tree=str(tree))
    # Each job has a copy of the files, and an environment works only where it was made.
    left_out = (*program.leave_out, _environment(version.python))
    defaults = {**program.defaults, "python": str(tree / version.python)}
    return replace(program, project="", tree=str(tree), defaults=defaults, leave_out=left_out)


def _compile(tree: Path, python: str) -> None:
    """Leave Python's bytecode beside the files: it is copied with them, and no job has to wait for it."""
    own = ["-x", rf"^\./{re.escape(_environment(python))}/"] if python else []
    command = [str(tree / python) if python else sys.executable, "-m", "compileall", "-q", *own, "."]
    subprocess.run(command, cwd=tree, check=False, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


if __name__ == "__main__":
    _tree, _python, *_commands = sys.argv[1:]
    try:
        build(Path(_tree), _commands, Path("stdout.log"), os.environ)
        if not _python or os.access(Path(_tree, _python), os.X_OK):
            _compile(Path(_tree), _python)
    except (BuildFailed, OSError) as error:
        sys.exit(str(error))
