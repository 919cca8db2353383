"""Runs a prepared rerun: supervised like a job with live output, or attached to the terminal for a debugger."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from threading import Event

from executors.agent.interactive.trial import Trial, TrialError
from executors.jobs.logs import LogFollower
from executors.process.program_start import add_torch_plugin
from executors.storage import file_copies
from executors.types import Report
from ringrift_cluster.cli.core.interrupts import catch_termination_signals
from ringrift_cluster.cli.render.output import print_program_output

LOG_POLL_INTERVAL_S = 0.1

#: A `sitecustomize` module, which reaches a Python program even if a shell script or a launcher starts it.
POST_MORTEM_HOOK = """\
import importlib.machinery, importlib.util, os, sys

def start_debugger(kind, error, traceback):
    sys.__excepthook__(kind, error, traceback)
    if traceback is not None and not issubclass(kind, KeyboardInterrupt):
        import pdb
        pdb.post_mortem(traceback)

other_paths = [path for path in sys.path if path != os.path.dirname(__file__)]
hidden = importlib.machinery.PathFinder.find_spec("sitecustomize", other_paths)
if hidden is not None:
    hidden.loader.exec_module(importlib.util.module_from_spec(hidden))
sys.excepthook = start_debugger
"""


def run_with_live_output(trial: Trial, *, stdout_to_stderr: bool) -> Report:
    """Run the trial and copy its logs to this process's streams. Raises TrialError."""
    finished = Event()
    with ThreadPoolExecutor(2) as pool, catch_termination_signals() as interrupted:
        stdout, stderr = LogFollower(trial.folder.path, "stdout"), LogFollower(trial.folder.path, "stderr")
        pool.submit(print_program_output, _follow_log(stdout, finished), err=stdout_to_stderr)
        pool.submit(print_program_output, _follow_log(stderr, finished), err=True)
        try:
            return trial.run(interrupted=interrupted)
        finally:
            finished.set()


def _follow_log(follower: LogFollower, finished: Event) -> Iterator[bytes]:
    while True:
        was_finished = finished.is_set()
        yield from follower.read_new_chunks()
        if was_finished:
            return
        finished.wait(LOG_POLL_INTERVAL_S)


def run_attached(trial: Trial, debugger: Sequence[str], *, post_mortem: bool) -> int:
    """Run the program with this process's terminal, and return its exit code. Raises TrialError."""
    env = {**trial.rendered.env, **_build_uv_variables(trial)}
    if not trial.rendered.keeps_python_path:
        env = add_torch_plugin(env)
    if post_mortem:
        hook_dir = trial.folder.path / "debug"
        hook_dir.mkdir()
        (hook_dir / "sitecustomize.py").write_text(POST_MORTEM_HOOK)
        env["PYTHONPATH"] = os.pathsep.join(filter(None, (str(hook_dir), env.get("PYTHONPATH"))))
    argv = [*debugger, *trial.rendered.argv]
    # Ctrl-C belongs to the debugger. Unlike SIG_IGN, a handler is not inherited.
    previous_handler = signal.signal(signal.SIGINT, lambda number, frame: None)
    try:
        code = subprocess.run(argv, cwd=trial.rendered.cwd, env=env, check=False).returncode
    except OSError as error:
        raise TrialError(f"cannot start {argv[0]}: {error.strerror}") from error
    finally:
        signal.signal(signal.SIGINT, previous_handler)
    return code if code >= 0 else 128 - code


def _build_uv_variables(trial: Trial) -> dict[str, str]:
    """Return the variables that a program gets from its shim, which a debugger or a shell does not use."""
    return file_copies.build_uv_variables(trial.folder.path / "tree", trial.rendered.env)


def format_shell_command(trial: Trial) -> str:
    """Return a shell command that runs the program in its prepared directory."""
    lines = [f"cd {shlex.quote(trial.rendered.cwd)} && env"]
    lines += [shlex.quote(f"{name}={value}") for name, value in {**trial.env, **_build_uv_variables(trial)}.items()]
    lines.append(shlex.join(trial.rendered.argv))
    return "(" + " \\\n  ".join(lines) + ")"
