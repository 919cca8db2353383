"""Forks nodes from a process that has already imported the product, because imports dominate startup time."""

from __future__ import annotations

import multiprocessing
import os
import signal
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

MODULE = "ringrift_cluster"
#: The modules that a node imports before it is ready.
IMPORTED = [f"{MODULE}.cli.app", f"{MODULE}.node.process", "tests.support.extensions", __name__]
#: `fleet restore` starts several nodes one after another, which takes minutes on a busy machine.
COMMAND_TIMEOUT_S = 600


class Preloaded:
    """`python -m ringrift_cluster ...` in a session of its own, with the methods of a `subprocess.Popen`."""

    def __init__(
        self, command: Sequence[str], log: Path, environment: Mapping[str, str], errors: Path | None = None
    ) -> None:
        """Append the output to `log`, and the standard error to `errors` if that is given."""
        context = multiprocessing.get_context("forkserver")
        context.set_forkserver_preload(IMPORTED)
        arguments = (list(command), str(log), str(errors or log), dict(environment))
        self._process = context.Process(target=_run, args=arguments, daemon=True)
        self._process.start()
        assert self._process.pid is not None
        self.pid = self._process.pid

    @property
    def returncode(self) -> int | None:
        return self._process.exitcode

    def poll(self) -> int | None:
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        self._process.join(timeout)
        if self.returncode is None:
            raise subprocess.TimeoutExpired(MODULE, timeout or 0)
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.returncode is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def run_cli(*arguments: str, environment: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Run `ringrift-node` to its end in a process of its own, without the cost of starting an interpreter."""
    command = [sys.executable, "-m", MODULE, *arguments]
    with tempfile.TemporaryDirectory() as folder:
        output, errors = Path(folder, "stdout"), Path(folder, "stderr")
        process = Preloaded(command, output, os.environ if environment is None else environment, errors)
        try:
            code = process.wait(COMMAND_TIMEOUT_S)
        finally:
            process.kill()
        return subprocess.CompletedProcess(command, code, output.read_text(), errors.read_text())


def _run(command: Sequence[str], log: str, errors: str, environment: Mapping[str, str]) -> None:
    os.setsid()
    append = os.O_WRONLY | os.O_APPEND | os.O_CREAT
    for number, (path, flags) in enumerate(((os.devnull, os.O_RDONLY), (log, append), (errors, append))):
        file = os.open(path, flags, 0o600)
        os.dup2(file, number)
        os.close(file)
    os.environ.clear()
    os.environ.update(environment)
    # A node that restarts itself executes its original command line.
    sys.orig_argv[:] = command
    sys.argv[:] = [MODULE, *command[3:]]
    from ringrift_cluster.cli.main import main

    main()
