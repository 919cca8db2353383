"""Calls functions on simulated GPUs, each in a new process, and pays for the import of torch only once."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any, NoReturn

from tests.support.gpu_cards import Card
from tests.support.simulated_cuda import CudaUsage, build_cuda_environment, read_cuda_usage

ROOT = Path(__file__).resolve().parents[3]
CALL_TIMEOUT_S = 120.0


class CudaCallError(Exception):
    """The function failed. The message is its traceback, as a program would have printed it."""


class CudaRunner:
    def __init__(self, connection: Connection, directory: Path) -> None:
        self._connection = connection
        self._directory = directory
        #: The use of GPUs by the latest call, or None if the call used no GPU.
        self.usage: CudaUsage | None = None

    def call[T](self, cards: Sequence[Card], function: Callable[..., T], *args: object) -> T:
        """Return `function(*args)` from a process that has these cards. Raises CudaCallError."""
        state_directory = Path(tempfile.mkdtemp(dir=self._directory))
        self._connection.send((build_cuda_environment(state_directory, *cards), function, args))
        if not self._connection.poll(CALL_TIMEOUT_S):
            self._connection.close()  # A later call must not receive the result of this call.
            raise TimeoutError(f"{function.__name__} did not return within {CALL_TIMEOUT_S} s")
        error, result = self._connection.recv()
        self.usage = next(iter(read_cuda_usage(state_directory)), None)
        if error:
            raise CudaCallError(error)
        return result


@contextmanager
def start_cuda_runner(source_root: Path = ROOT) -> Iterator[CudaRunner]:
    """Start the process from which calls are forked. Packages in `source_root` replace those of this checkout."""
    client_socket, server_socket = socket.socketpair()
    with tempfile.TemporaryDirectory() as directory, Connection(client_socket.detach()) as connection:
        environment = os.environ | build_cuda_environment(Path(directory))
        environment["PYTHONPATH"] += f"{os.pathsep}{ROOT}"
        with server_socket:
            server = subprocess.Popen(
                [sys.executable, "-m", __name__, str(server_socket.fileno())],
                cwd=source_root,
                env=environment,
                pass_fds=[server_socket.fileno()],
                start_new_session=True,
            )
        try:
            yield CudaRunner(connection, Path(directory))
        finally:
            os.killpg(server.pid, signal.SIGKILL)
            server.wait()


def _serve_calls(connection: Connection) -> None:
    import torch  # noqa: F401 - the forked processes share this import

    while True:
        try:
            # Unpickling the function imports its module, which later calls then share too.
            environment, function, args = connection.recv()
        except EOFError:
            return
        pid = os.fork()
        if pid == 0:
            os.environ.update(environment)
            _answer_call(connection, function, args)
        exit_code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        if exit_code:
            connection.send((f"the process exited with code {exit_code}", None))


def _answer_call(connection: Connection, function: Callable[..., Any], args: Sequence[object]) -> NoReturn:
    from cuda_simulator.install import record_usage  # type: ignore[import-not-found]

    try:
        response = "", function(*args)
    except BaseException:  # noqa: BLE001 - the caller receives every failure, including an exit of argparse
        response = traceback.format_exc(), None
    record_usage()
    connection.send(response)
    sys.stdout.flush()
    os._exit(0)


if __name__ == "__main__":
    _serve_calls(Connection(int(sys.argv[1])))
