"""`ShownGames`: has programs of this node read games out of kept files, for people who look at them.

A program is the built-in one, or that of the project. The file and the number of the game are all that it is told.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from threading import Event
from types import MappingProxyType

from executors.agent.context import AgentContext
from executors.agent.interactive.single_flight import SharedAnswers
from executors.agent.interactive.stage_programs import NoProgram, bring, find, in_place
from executors.agent.interactive.trial import Trial, TrialError
from executors.engines import positions
from executors.engines.positions import MAX_BYTES, NoPositions, Position
from statemachine.replica import ReplicaError
from statemachine.settings.templates import Template

#: programs that run at a time, games that are waited for, and those that are remembered
PROGRAMS, WAITING, REMEMBERED = 2, 16, 16
#: how long a program may take
PROGRAM_S, GRACE_S = 120.0, 2.0
BUILT_IN = Template(argv=("{python}", "-m", "executors.workloads.show", "{games}", "{number}"))


class NotShown(Exception):  # noqa: N818 - an answer
    """Why a game cannot be shown, in a sentence."""


class TooMany(NotShown):
    """Others look at games of this node; a moment later it can be asked again."""


class ShownGames:
    """Belongs to the event loop of the agent whose context it has."""

    def __init__(self, context: AgentContext) -> None:
        self._context = context
        self._places = asyncio.Queue[Path]()
        for place in range(PROGRAMS):
            self._places.put_nowait(context.data_dir / "shown" / str(place))
        #: by file and number
        self._games = SharedAnswers[tuple[str, int], tuple[Position, ...]](REMEMBERED)
        self._closed = Event()

    def close(self) -> None:
        """End the programs that run."""
        self._closed.set()

    async def positions(self, digest: str, number: int, within_s: float) -> tuple[Position, ...]:
        """The positions of a game, counted from 1, of a file that the cluster knows.

        Raises NotShown, and TimeoutError when it takes longer: it is read on, and whoever asks again gets it.
        """
        game = digest, number
        if game not in self._games and self._games.waiting >= WAITING:
            raise TooMany(f"{WAITING} games are being read on this node")
        return await self._games.get(game, partial(self._read, digest, number), within_s)

    async def _read(self, digest: str, number: int) -> tuple[Position, ...]:
        context = self._context
        try:
            found = await context.read(lambda state: find(state, "show", "games", digest, BUILT_IN))
            program, path = await bring(context, found, digest)
        except (NoProgram, ReplicaError) as error:
            raise NotShown(str(error)) from error
        place = await self._places.get()
        try:
            # In a thread of its own: those of the agent's disk have work for jobs.
            return await asyncio.to_thread(
                run, place, program, path, found.config, number, found.params, self._closed.is_set
            )
        finally:
            self._places.put_nowait(place)


def run(
    place: Path,
    program: Template,
    file: Path,
    config: str,
    number: int,
    params: Mapping[str, str] = MappingProxyType({}),
    interrupted: Callable[[], bool] = lambda: False,
) -> tuple[Position, ...]:
    """Have a program read a game, in a directory that it has for itself; blocks. Raises NotShown.

    It only reads, so it has the files of its project themselves and not a copy.
    """
    shutil.rmtree(place, ignore_errors=True)
    try:
        place.mkdir(parents=True, mode=0o700)
        told = {**params, "number": str(number)}
        trial = Trial(place, in_place(program), told, {"games": file}, config=config, grace_s=GRACE_S)
        report = trial.run(stop_after_s=PROGRAM_S, interrupted=interrupted)
        if report.ended_by != "itself":
            raise NotShown(f"its program was ended by {report.ended_by} after {report.seconds:.0f} s")
        if report.exit_code:
            raise NotShown(report.error)
        printed = trial.folder.path / "stdout.log"
        # The shim truncates a log that grows too long, and keeps a part of it in a second file.
        if printed.stat().st_size > MAX_BYTES or printed.with_name("stdout.log.1").exists():
            raise NotShown(f"its program printed more than {MAX_BYTES >> 20} MiB")
        return positions.read(printed.read_bytes())
    except (TrialError, NoPositions, OSError) as error:
        raise NotShown(str(error)) from error
    finally:
        shutil.rmtree(place, ignore_errors=True)
