"""`EngineProcess`: an engine process that evaluates positions while a user plays against a model."""

from __future__ import annotations

import contextlib
import os
import select
import shutil
import threading
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from msgspec.structs import replace

from executors.agent.interactive.stage_programs import disable_source_tree_copy
from executors.agent.interactive.trial import Trial, TrialError
from executors.engines import protocol as engine_protocol
from executors.engines.protocol import EngineResponseError, Turn
from executors.machine.host import HostClock
from executors.types import Report
from statemachine.settings.templates import Template

#: Timeout for one engine response, and the idle time after which the engine is stopped.
RESPONSE_TIMEOUT_S, IDLE_S = 120.0, 300.0
#: Grace period between closing the engine's input and SIGKILL.
GRACE_S = 2.0
#: Interval for checking that the engine is still running while waiting for it.
POLL_INTERVAL_S = 0.1
#: Maximum number of model moves between two moves of the user.
MAX_CONSECUTIVE_MODEL_MOVES = 500


class EngineProcess:
    """An engine process that runs from construction until it is closed or has been idle for `idle_s`.

    Like a job, the engine runs under a shim, so it stops even if this process is killed. Requests to the engine
    block.
    """

    def __init__(
        self,
        work_dir: Path,
        program: Template,
        model: Path,
        config: str,
        params: Mapping[str, str],
        idle_s: float = IDLE_S,
        clock: Callable[[], float] = HostClock().monotonic_s,
        gpus: tuple[str, ...] = (),
        cache: Path | None = None,
    ) -> None:
        """Start the engine, with `work_dir` as its private working directory. Raises EngineResponseError."""
        self._work_dir = work_dir
        self._idle_s = idle_s
        self._clock = clock
        self._closed = threading.Event()
        self._request_in_progress = False
        #: Set once the engine has exited and its directory has been deleted.
        self._exited = threading.Event()
        #: Protects the pipes, so that they are closed only when no request is in progress.
        self._lock = threading.Lock()
        #: Time of the engine's last response.
        self.used_s = clock()
        self._report: Report | None = None
        self._error = ""
        self._unread_output = b""
        shutil.rmtree(work_dir, ignore_errors=True)
        try:
            work_dir.mkdir(parents=True, mode=0o700)
            # A user is waiting for the responses, so run the engine at normal CPU priority.
            self._trial = Trial(
                work_dir,
                replace(disable_source_tree_copy(program), nice=0),
                params,
                {"model": model},
                config=config,
                grace_s=GRACE_S,
                gpus=gpus,
                cache=cache,
            )
            self._pipes = work_dir / "asked", work_dir / "answered"
            for pipe in self._pipes:
                os.mkfifo(pipe, 0o600)
            # Open in read-write mode, because the pipe has no reader yet.
            self._writer = os.open(self._pipes[0], os.O_RDWR | os.O_NONBLOCK)
            self._reader = os.open(self._pipes[1], os.O_RDONLY | os.O_NONBLOCK)
        except (TrialError, OSError) as error:
            shutil.rmtree(work_dir, ignore_errors=True)
            raise EngineResponseError(str(error)) from error
        threading.Thread(target=self._run_engine_until_exit, name="game program", daemon=True).start()

    @property
    def is_running(self) -> bool:
        return not self._exited.is_set() and not self._should_stop()

    def close(self) -> None:
        """Kill the engine without waiting for it to exit. Thread-safe."""
        self._closed.set()
        self._trial.kill()

    def wait_for_exit(self) -> None:
        """Wait until the engine has exited and its directory has been deleted."""
        self._exited.wait()

    def play_model_moves(self, moves: Sequence[str], player: int) -> tuple[Turn, ...]:
        """Return the position after `moves`, then the position after each model move until it is `player`'s turn.

        Raises EngineResponseError, and BadMove. The engine remains usable after BadMove.
        """
        history, turns = list(moves), [self.evaluate_position(moves)]
        while (turn := turns[-1]).moves and turn.player != player:
            if len(turns) > MAX_CONSECUTIVE_MODEL_MOVES:
                raise EngineResponseError(
                    f"player {player} did not get a turn within {MAX_CONSECUTIVE_MODEL_MOVES} moves"
                )
            history.append(turn.choice)
            turns[-1] = replace(turn, move=turn.moves[turn.choice])
            turns.append(self.evaluate_position(history))
        return tuple(turns)

    def evaluate_position(self, moves: Sequence[str]) -> Turn:
        """Return the position after `moves`. Raises the same exceptions as `play_model_moves`."""
        with self._lock:
            self._request_in_progress = True
            try:
                deadline_s = self._clock() + RESPONSE_TIMEOUT_S
                self._write_to_engine(engine_protocol.encode_request(moves), deadline_s)
                return engine_protocol.parse_response(self._read_response_line(deadline_s))
            except EngineResponseError:
                self.close()  # Later output could no longer be matched to a request.
                raise
            finally:
                self.used_s = self._clock()
                self._request_in_progress = False

    def _write_to_engine(self, data: bytes, until_s: float) -> None:
        while data:
            self._wait_until_pipe_ready(until_s, self._writer)
            with contextlib.suppress(BlockingIOError):
                data = data[os.write(self._writer, data) :]

    def _read_response_line(self, until_s: float) -> bytes:
        while b"\n" not in self._unread_output:
            if len(self._unread_output) > engine_protocol.MAX_BYTES:
                raise EngineResponseError(
                    f"the engine printed a line longer than {engine_protocol.MAX_BYTES >> 20} MiB"
                )
            self._wait_until_pipe_ready(until_s, self._reader)
            if data := os.read(self._reader, 65536):
                self._unread_output += data
            else:
                self._exited.wait(POLL_INTERVAL_S)  # The engine has closed its output, so it is about to exit.
        line, _, self._unread_output = self._unread_output.partition(b"\n")
        return line

    def _wait_until_pipe_ready(self, until_s: float, pipe: int) -> None:
        """Wait until a pipe is ready. Raises EngineResponseError if the engine exits or the deadline passes."""
        ready = False
        while not ready:
            if self._exited.is_set():
                raise self._build_engine_exit_error()
            if self._clock() >= until_s:
                raise EngineResponseError(f"the engine did not respond within {RESPONSE_TIMEOUT_S:.0f} s")
            readers, writers = ([], [pipe]) if pipe == self._writer else ([pipe], [])
            ready = any(select.select(readers, writers, [], POLL_INTERVAL_S))

    def _build_engine_exit_error(self) -> EngineResponseError:
        report = self._report
        if self._closed.is_set():
            return EngineResponseError("the engine was stopped; retry the request")
        if report is None:
            return EngineResponseError(self._error)
        if report.exit_code == 0:
            return EngineResponseError(f"the engine exited unexpectedly after {report.seconds:.0f} s")
        return EngineResponseError(report.error)

    def _should_stop(self) -> bool:
        return self._closed.is_set() or (not self._request_in_progress and self._clock() - self.used_s > self._idle_s)

    def _run_engine_until_exit(self) -> None:
        try:
            self._report = self._trial.run(interrupted=self._should_stop, pipes=self._pipes)
        except (TrialError, OSError) as error:
            self._error = str(error)
        shutil.rmtree(self._work_dir, ignore_errors=True)
        self._exited.set()
        with self._lock:
            os.close(self._reader)
            os.close(self._writer)
