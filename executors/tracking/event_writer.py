"""Writes the points of a recording to its TensorBoard event file."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from pathlib import Path

from executors.storage.durable_files import write_atomically
from executors.tracking import tensorboard
from executors.tracking.recording_state import RecordingState
from executors.tracking.run_directories import delete_oldest_runs
from executors.tracking.tensorboard import ScalarPoint


class EventFileWriter:
    """Maintains the event file of one start of a training program."""

    def __init__(self, job_dir: Path, run: Path, state: RecordingState) -> None:
        self._job_dir = job_dir
        self._run = run
        self._state = state

    def recover_points(self) -> list[ScalarPoint]:
        """Repair the event file that a previous node process wrote, and return its points."""
        try:
            tensorboard.repair_event_file(path := self._run / self._state.file)
            return tensorboard.decode_points(path.read_bytes())[0]
        except OSError:
            return []

    def delete_curves(self, names: Collection[str], now_s: float) -> None:
        """Replace the event file by a copy without some curves. The name changes so that readers notice."""
        state, old_file = self._state, self._run / self._state.file
        if old_file.is_file():
            points = remove_curves(tensorboard.decode_points(old_file.read_bytes())[0], names)
            name = f"events.out.tfevents.{int(now_s)}.{self._job_dir.name}.r{state.revision + 1}"
            write_atomically(
                self._run / name, tensorboard.encode_file_header(now_s) + tensorboard.encode_points(points)
            )
            state.file, state.revision = name, state.revision + 1
            state.save(self._job_dir)
            old_file.unlink()

    def append_points(self, points: Sequence[ScalarPoint], now_s: float) -> None:
        """Append points to the event file, rolling back the write if it fails. Raises OSError."""
        if not self._state.file:
            self._run.mkdir(parents=True, exist_ok=True)
            self._state.file = f"events.out.tfevents.{int(now_s)}.{self._job_dir.name}"
            delete_oldest_runs(self._run.parent.parent)
        with (self._run / self._state.file).open("ab") as file:
            size = file.tell()
            try:
                file.write(
                    (b"" if size else tensorboard.encode_file_header(points[0].at_s))
                    + tensorboard.encode_points(points)
                )
                file.flush()
            except OSError:
                file.truncate(size)
                raise


def remove_curves(points: Sequence[ScalarPoint], names: Collection[str]) -> list[ScalarPoint]:
    remaining_points = (
        point._replace(values={name: value for name, value in point.values.items() if name not in names})
        for point in points
    )
    return [point for point in remaining_points if point.values or point.omitted]
