"""Builds a project's code version: installs its packages, and runs its build commands."""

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

from executors.jobs import build_environment, build_errors, python_tools
from executors.jobs.build_environment import BUILD_LAYER
from executors.packages import layers
from executors.packages.environment_store import EnvironmentStore
from executors.packages.torch_installation import GpuDriver
from executors.packages.uv_runner import PackageError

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


class BuildOutOfSpace(BuildFailedOnNode):
    """A build has filled the disk."""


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


def run_version_build(
    tree: Path,
    commands: Sequence[str],
    log: Path | None,
    *,
    built_python: str,
    template_python: str,
    store: EnvironmentStore | None,
) -> None:
    """Create and activate a version's environment, and run its commands. Blocks. Raises BuildFailed and OSError.

    `built_python` is the interpreter that the build creates, if any, and `template_python` is the one that jobs use
    otherwise, unless that is the node's own. `store` is None for a version without `packages`.
    """
    try:
        if store is not None:
            store.install_locked_packages(tree, os.environ)
        elif commands:
            build_environment.create_build_layer(tree, template_python)
        if commands:
            variables = build_environment.build_activation_variables(tree, built_python, commands)
            run_build_commands(tree, commands, log, variables)
        is_python_missing = template_python and not built_python and not os.access(template_python, os.X_OK)
        if is_python_missing and layers.has_own_packages(tree / BUILD_LAYER):
            raise BuildFailed(
                f"the build installs packages for the interpreter {template_python}, which this machine lacks; "
                "install it, or list the packages with `packages` in [build]"
            )
    except PackageError as error:
        raise BuildFailed(f"cannot install the packages: {error}") from error


def find_built_python(version: ProjectVersion, tree: Path) -> str:
    """Return the path of a built version's interpreter, relative to its tree, or an empty string."""
    return build_environment.find_built_python(version.python, version.build, tree)


def list_environment_dirs(python: str, tree: Path) -> list[str]:
    """Return the environments in a built tree. A copy of the tree omits them, because they work only at their path."""
    names = (get_python_environment_dir(python), BUILD_LAYER) if python else (BUILD_LAYER,)
    return [name for name in dict.fromkeys(names) if (tree / name).exists()]


def point_template_at_built_code(program: Template, version: ProjectVersion, tree: Path) -> Template:
    """Return a copy of the template that runs in the built source tree of a code version."""
    # Imported lazily, because the build process does not need msgspec.
    from msgspec.structs import replace

    from executors.jobs.environment import PYTHON_VARIABLE

    python = find_built_python(version, tree)
    program = replace(
        program, project="", tree=str(tree), leave_out=(*program.leave_out, *list_environment_dirs(python, tree))
    )
    if not python:
        return program
    env = {PYTHON_VARIABLE: "{python}", **python_tools.build_job_uv_variables(version.build, program.argv)}
    if python_tools.runs_poetry(version.build):
        env |= python_tools.POETRY_VARIABLES
    if version.packages:
        env["PYTHONPATH"] = ""  # The packages on an image's path would hide the locked ones.
        env["PYTHONDONTWRITEBYTECODE"] = ""  # Many images set it, and each job would then compile torch again.
    return replace(program, defaults={**program.defaults, "python": str(tree / python)}, env=env | program.env)


def _precompile_bytecode(tree: Path, built_python: str, template_python: str) -> None:
    """Precompile Python bytecode in the tree for the jobs' interpreter. It is copied with the sources, so jobs start
    faster. Tests are skipped, because jobs do not import them.
    """
    python = str(tree / built_python) if built_python else template_python or sys.executable
    excluded = [r"/tests?/", *(rf"^\./{re.escape(name)}/" for name in list_environment_dirs(built_python, tree))]
    command = [python, "-m", "compileall", "-q", "-x", "|".join(excluded), "."]
    with contextlib.suppress(OSError):  # The job reports a missing interpreter.
        subprocess.run(command, cwd=tree, check=False, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def _main(tree: Path, built_python: str, template_python: str, store: EnvironmentStore | None, *commands: str) -> None:
    run_version_build(tree, commands, None, built_python=built_python, template_python=template_python, store=store)
    _precompile_bytecode(tree, build_environment.find_built_python(built_python, commands, tree), template_python)


if __name__ == "__main__":
    _tree, _built_python, _template_python, _store_dir, _cuda, _gpus, *_commands = sys.argv[1:]
    try:
        _store = EnvironmentStore(Path(_store_dir), GpuDriver(_cuda, _gpus)) if _store_dir else None
        _main(Path(_tree), _built_python, _template_python, _store, *_commands)
    except (BuildFailed, OSError) as error:
        sys.exit(str(error))
