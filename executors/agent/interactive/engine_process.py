"""`GameProgram`: a program that answers positions while people play against a model."""

from __future__ import annotations

import contextlib
import os
import select
import shutil
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from msgspec.structs import replace

from executors.agent.interactive.stage_programs import in_place
from executors.agent.interactive.trial import Trial, TrialError
from executors.engines import protocol as engine_protocol
from executors.engines.protocol import NoTurn, Turn
from executors.types import Report
from statemachine.settings.templates import Template

#: how long a program may take for one answer, and how long it stays when nobody asks
ANSWER_S, IDLE_S = 120.0, 300.0
#: between the end of its input and SIGKILL
GRACE_S = 2.0
#: how often it is looked whether the program still runs while it is waited for
LOOK_S = 0.1
#: moves of models between two of the person
MAX_ROUND = 500


class GameProgram:
    """Runs from its making until it is closed, or until nobody has asked for a while.

    It has a shim like a job, so it ends also when this process is killed. `play` and `turn` block.
    """

    def __init__(
        self,
        place: Path,
        program: Template,
        model: Path,
        config: str,
        params: Mapping[str, str],
        idle_s: float = IDLE_S,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        """`place` is a directory that it has for itself. Raises NoTurn."""
        self._place = place
        self._idle_s = idle_s
        self._clock = clock
        self._closed = threading.Event()
        self._asking = False
        #: set once the program has ended and its directory is gone
        self._over = threading.Event()
        #: of the pipes, which are closed when nobody asks any more
        self._lock = threading.Lock()
        #: when it answered last
        self.used_s = clock()
        self._report: Report | None = None
        self._error = ""
        self._rest = b""
        shutil.rmtree(place, ignore_errors=True)
        try:
            place.mkdir(parents=True, mode=0o700)
            # Somebody waits for its answers, so it has the priority of other commands.
            self._trial = Trial(
                place, replace(in_place(program), nice=0), params, {"model": model}, config=config, grace_s=GRACE_S
            )
            self._pipes = place / "asked", place / "answered"
            for pipe in self._pipes:
                os.mkfifo(pipe, 0o600)
            # Read and write, since there is no reader yet.
            self._writer = os.open(self._pipes[0], os.O_RDWR | os.O_NONBLOCK)
            self._reader = os.open(self._pipes[1], os.O_RDONLY | os.O_NONBLOCK)
        except (TrialError, OSError) as error:
            shutil.rmtree(place, ignore_errors=True)
            raise NoTurn(str(error)) from error
        threading.Thread(target=self._run, name="game program", daemon=True).start()

    @property
    def runs(self) -> bool:
        return not self._over.is_set() and not self._should_end()

    def close(self) -> None:
        """End the program at once. Any thread may call it, and it does not wait."""
        self._closed.set()
        self._trial.kill()

    def wait(self) -> None:
        """Return when the program has ended and its directory is gone."""
        self._over.wait()

    def play(self, moves: Sequence[str], player: int) -> tuple[Turn, ...]:
        """The position after these moves, and those after each move of the model until `player` is to move.

        Raises BadMove, after which it can be asked again, and NoTurn.
        """
        played, found = list(moves), [self.turn(moves)]
        while (turn := found[-1]).moves and turn.player != player:
            if len(found) > MAX_ROUND:
                raise NoTurn(f"player {player} was not to move for {MAX_ROUND} moves")
            played.append(turn.choice)
            found[-1] = replace(turn, move=turn.moves[turn.choice])
            found.append(self.turn(played))
        return tuple(found)

    def turn(self, moves: Sequence[str]) -> Turn:
        """The position after these moves. Raises as `play`."""
        with self._lock:
            self._asking = True
            try:
                until_s = self._clock() + ANSWER_S
                self._write(engine_protocol.question(moves), until_s)
                return engine_protocol.read(self._line(until_s))
            except NoTurn:
                self.close()  # nobody knows what its next line would answer
                raise
            finally:
                self.used_s = self._clock()
                self._asking = False

    def _write(self, data: bytes, until_s: float) -> None:
        while data:
            self._wait(until_s, self._writer)
            with contextlib.suppress(BlockingIOError):
                data = data[os.write(self._writer, data) :]

    def _line(self, until_s: float) -> bytes:
        while b"\n" not in self._rest:
            if len(self._rest) > engine_protocol.MAX_BYTES:
                raise NoTurn(f"its program printed a line of more than {engine_protocol.MAX_BYTES >> 20} MiB")
            self._wait(until_s, self._reader)
            if data := os.read(self._reader, 65536):
                self._rest += data
            else:
                self._over.wait(LOOK_S)  # it has closed its output, so it ends
        line, _, self._rest = self._rest.partition(b"\n")
        return line

    def _wait(self, until_s: float, pipe: int) -> None:
        """Return when a pipe is ready. Raises NoTurn when the program has ended, or takes too long."""
        ready = False
        while not ready:
            if self._over.is_set():
                raise self._ended()
            if self._clock() >= until_s:
                raise NoTurn(f"its program did not answer within {ANSWER_S:.0f} s")
            readers, writers = ([], [pipe]) if pipe == self._writer else ([pipe], [])
            ready = any(select.select(readers, writers, [], LOOK_S))

    def _ended(self) -> NoTurn:
        report = self._report
        if self._closed.is_set():
            return NoTurn("its program was ended; ask again")
        if report is None:
            return NoTurn(self._error)
        if report.exit_code == 0:
            return NoTurn(f"its program ended by itself after {report.seconds:.0f} s")
        return NoTurn(report.error)

    def _should_end(self) -> bool:
        return self._closed.is_set() or (not self._asking and self._clock() - self.used_s > self._idle_s)

    def _run(self) -> None:
        try:
            self._report = self._trial.run(interrupted=self._should_end, pipes=self._pipes)
        except (TrialError, OSError) as error:
            self._error = str(error)
        shutil.rmtree(self._place, ignore_errors=True)
        self._over.set()
        with self._lock:
            os.close(self._reader)
            os.close(self._writer)
