"""`GameViewCache`: runs programs on this node that extract games from stored files, so that users can view them.

The program is either built in or provided by the project. It receives only the file and the game number. Without
a program of the project, or if that program cannot read a records file, a game in a text format is shown as text.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from threading import Event
from types import MappingProxyType
from typing import TYPE_CHECKING

from msgspec.structs import replace

from executors.agent.interactive.single_flight import SingleFlightCache
from executors.agent.interactive.stage_programs import (
    ProgramUnavailable,
    choose_stage_gpus,
    disable_source_tree_copy,
    find_stage_cache,
    find_stage_program,
    prepare_stage_program,
)
from executors.agent.interactive.trial import Trial, TrialError
from executors.engines import positions, record_text
from executors.engines.positions import MAX_BYTES, InvalidGameRecordError, Position
from executors.jobs.logs import LogFollower
from executors.process.log_files import StoredLog
from statemachine.replica import ReplicaError
from statemachine.schema.artifacts import RECORDS
from statemachine.settings.templates import Template

if TYPE_CHECKING:  # `projects update` imports this module, and starts faster without the agent.
    from executors.agent.resources import NodeResources

#: Maximum numbers of concurrent programs, pending requests and cached games.
MAX_PROGRAMS, MAX_PENDING_REQUESTS, MAX_CACHED_RESULTS = 2, 16, 16
#: Timeout and grace period for one run of the program.
PROGRAM_TIMEOUT_S, GRACE_S = 120.0, 2.0
#: Maximum length of the part of a program's error that accompanies the text of a record.
MAX_ERROR_CHARS = 300
BUILT_IN = Template(argv=("{python}", "-m", "executors.workloads.show", "{games}", "{number}"))


class GameDisplayError(Exception):
    """A game cannot be shown. The message gives the reason."""


class TooManyGameViewRequestsError(GameDisplayError):
    """This node has too many pending requests to show games. Retry later."""


class GameViewCache:
    """Extracts and caches games for viewing. Use it only from the agent's event loop."""

    def __init__(self, resources: NodeResources) -> None:
        self._resources = resources
        self._work_dirs = asyncio.Queue[Path]()
        for slot in range(MAX_PROGRAMS):
            self._work_dirs.put_nowait(resources.data_dir / "shown" / str(slot))
        #: Games by (file digest, game number).
        self._games = SingleFlightCache[tuple[str, int], tuple[Position, ...]](MAX_CACHED_RESULTS)
        self._closed = Event()

    def close(self) -> None:
        """Stop all running programs."""
        self._closed.set()

    async def read_game_positions(self, digest: str, number: int, within_s: float) -> tuple[Position, ...]:
        """Return the positions of game `number` (starting at 1) in an artifact.

        Raises GameDisplayError. Raises TimeoutError after `within_s`; the extraction then continues, and a retry
        receives its result.
        """
        game = digest, number
        if game not in self._games and self._games.pending_count >= MAX_PENDING_REQUESTS:
            raise TooManyGameViewRequestsError(
                f"too many pending requests to show games on this node (limit {MAX_PENDING_REQUESTS})"
            )
        return await self._games.get_or_compute(game, partial(self._extract_game_positions, digest, number), within_s)

    async def _extract_game_positions(self, digest: str, number: int) -> tuple[Position, ...]:
        resources = self._resources
        try:
            stage_program = await resources.replica.read(
                lambda state: find_stage_program(state, "show", "games", digest, BUILT_IN)
            )
            program, path = await prepare_stage_program(resources, stage_program, digest)
            gpus = await choose_stage_gpus(resources, stage_program)
        except (ProgramUnavailable, ReplicaError) as error:
            raise GameDisplayError(str(error)) from error
        work_dir = await self._work_dirs.get()
        try:
            # Use a separate thread, because jobs need the agent's disk threads.
            return await asyncio.to_thread(
                run_game_display_program,
                work_dir,
                program,
                path,
                stage_program.config,
                number,
                stage_program.params,
                self._closed.is_set,
                gpus,
                find_stage_cache(resources, stage_program),
            )
        except GameDisplayError as error:
            # A project's program is often written for self-play games, whose format differs from that of evaluations.
            is_records = stage_program.kind == RECORDS
            if is_records and (text := await asyncio.to_thread(_read_raw_game_as_fallback, path, number, str(error))):
                return (text,)
            raise
        finally:
            self._work_dirs.put_nowait(work_dir)


def _read_raw_game_as_fallback(file: Path, number: int, error: str) -> Position | None:
    """Return the text of a game with the last line of the show program's error, or None if there is no text."""
    try:
        record = record_text.read_game_as_text(file, number)
    except InvalidGameRecordError, OSError:
        return None
    if record is None:
        return None
    last_line = error.strip().rpartition("\n")[2]
    note = f"shown as text because the show program failed: {last_line[:MAX_ERROR_CHARS]}"
    return replace(record, text="; ".join(filter(None, (record.text, note))))


def run_game_display_program(
    work_dir: Path,
    program: Template,
    file: Path,
    config: str,
    number: int,
    params: Mapping[str, str] = MappingProxyType({}),
    interrupted: Callable[[], bool] = lambda: False,
    gpus: tuple[str, ...] = (),
    cache: Path | None = None,
) -> tuple[Position, ...]:
    """Run a program in the private directory `work_dir` to extract one game. Blocking. Raises GameDisplayError.

    The program only reads, so it uses the project's files directly instead of a copy.
    """
    shutil.rmtree(work_dir, ignore_errors=True)
    try:
        if program == BUILT_IN and (text := record_text.read_game_as_text(file, number)):
            return (text,)
        work_dir.mkdir(parents=True, mode=0o700)
        trial_params = {**params, "number": str(number)}
        trial = Trial(
            work_dir,
            disable_source_tree_copy(program),
            trial_params,
            {"games": file},
            config=config,
            grace_s=GRACE_S,
            gpus=gpus,
            cache=cache,
        )
        report = trial.run(stop_after_s=PROGRAM_TIMEOUT_S, interrupted=interrupted)
        if report.ended_by != "itself":
            raise GameDisplayError(f"the show program was stopped by {report.ended_by} after {report.seconds:.0f} s")
        if report.exit_code:
            raise GameDisplayError(report.error)
        with StoredLog(str(trial.folder.path), "stdout") as stdout:
            if stdout.end > MAX_BYTES:
                raise GameDisplayError(f"the show program printed more than {MAX_BYTES >> 20} MiB")
        return positions.parse_game_positions(b"".join(LogFollower(trial.folder.path, "stdout").read_new_chunks()))
    except (TrialError, InvalidGameRecordError, OSError) as error:
        raise GameDisplayError(str(error)) from error
    finally:
        shutil.rmtree(work_dir, ignore_errors=True)
