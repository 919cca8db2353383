"""Records the losses and other scalars of a running training job in TensorBoard event files.

All scalars are read from `progress.jsonl` and from the trainer's metrics files (see `sources`), and losses also from
the program's output. In each poll, `source_reader` reads the new reports, `curve_selector` chooses the points to keep,
and `event_writer` appends those points to a file in the job's run directory.
"""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Lock

from executors.jobs.job_dir import JobDir
from executors.tracking import sources, tensorboard
from executors.tracking.curve_selector import CurveSelector, describe_omissions
from executors.tracking.event_writer import EventFileWriter, remove_curves
from executors.tracking.recording_state import STATE, RecordingState
from executors.tracking.run_directories import FOLDER, get_run_directory
from executors.tracking.source_reader import SourceReader
from executors.tracking.sources import OUTPUT_LOGS, PROGRESS
from executors.tracking.tensorboard import ScalarPoint
from statemachine.queries import Assignment
from statemachine.settings.templates import Template


class LossRecorder:
    """Records the losses from one start of a training program."""

    def __init__(self, job_dir: Path, run: Path, template: Template | None, *, is_first_start: bool = False) -> None:
        """Create a recorder that writes to `run`, the work item's run directory."""
        self._run = run
        self._is_first_start = is_first_start
        self._job_dir = job_dir
        self._state = RecordingState()
        self._selector = CurveSelector(self._state)
        self._reader = SourceReader(job_dir, template, self._state, self._selector)
        self._writer = EventFileWriter(job_dir, run, self._state)
        self._started = False
        self._lock = Lock()

    @classmethod
    def create_for_training_job(cls, data_dir: Path, folder: JobDir, assignment: Assignment) -> LossRecorder | None:
        """Return a recorder for a job, or None if it is not a training job."""
        if assignment.job.work_type != "training":
            return None
        run = get_run_directory(data_dir / FOLDER, assignment.job.config, assignment.job.work)
        is_first_start = assignment.work.grants == 1 and not assignment.job.restarts
        return cls(folder.path, run, assignment.template, is_first_start=is_first_start)

    def exclude_losses_of_earlier_runs(self) -> None:
        """Exclude the losses of earlier runs in files that the program may extend. Call it before the program starts.

        A checkpoint's files are not excluded, because they belong to the same run. Blocks. Raises OSError.
        """
        with self._lock:
            if self._is_first_start:
                # These are the recordings of a deleted item with the same ID, which has stored its curves.
                for path in self._run.glob("*tfevents*"):
                    path.unlink()
            self._reader.exclude_existing_contents()
            if self._state.inherited:
                self._state.save(self._job_dir)

    def record_new_losses(self, now_s: float, *, ended: bool = False) -> None:
        """Record the losses reported since the last poll. `now_s` is wall-clock time. Blocks. Raises OSError."""
        with self._lock:
            if not self._started:
                self._restore_saved_state()
            state, selector = self._state, self._selector
            files = sources.find_metrics_files(self._job_dir)
            points = []
            for source in (PROGRESS, *files[: sources.MAX_FILES], *OUTPUT_LOGS):  # Most precise source first.
                points += selector.select_points(source, self._reader.read_reports(source, ended), now_s)
            if ended:
                points += selector.pop_skipped_points()
            points = remove_curves(points, selector.superseded_curves - state.value_counts.keys())
            omitted = describe_omissions(selector.omitted_curves, files[sources.MAX_FILES :])
            if omitted not in ("", state.omitted):
                state.omitted = omitted
                points.append(ScalarPoint(0, now_s, {}, omitted))
            state.polled_at_s = now_s
            if selector.superseded_curves:
                self._writer.delete_curves(selector.superseded_curves, now_s)
                selector.superseded_curves.clear()
            if points:
                self._writer.append_points(sorted(points, key=lambda point: point.at_s), now_s)
                state.save(self._job_dir)

    def _restore_saved_state(self) -> None:
        """Restore the state saved by a previous node process, and repair its event file."""
        self._started = True
        self._state.restore(self._job_dir)
        points = self._writer.recover_points()
        if not self._state.value_counts:
            # Release 0.8.0 saved no counts. An uncounted curve would be recorded twice if its table is rewritten.
            self._state.value_counts = dict(Counter(name for point in points for name in point.values))


def find_loss_curve_names(job_dir: Path, template: Template | None) -> list[str]:
    """Return the names of the curves of a finished program that no node has recorded, such as a trial run."""
    with TemporaryDirectory(prefix="ringrift-losses-") as folder:
        run = get_run_directory(Path(folder), "", "trial")
        LossRecorder(job_dir, run, template).record_new_losses(0.0, ended=True)
        points = [point for file in run.glob("*") for point in tensorboard.decode_points(file.read_bytes())[0]]
    (job_dir / STATE).unlink(missing_ok=True)
    return sorted({name for point in points for name in point.values})
