"""Progress messages that `projects add` prints to stderr during the trial runs of a project's programs."""

from __future__ import annotations

import re
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from threading import Event, RLock, Thread

from executors.types import Progress
from ringrift_cluster.cli.render.format import format_key_values
from ringrift_cluster.cli.render.live_area import can_redraw
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.progress import show_progress
from ringrift_cluster.cli.render.styles import join_styled, style_state
from ringrift_cluster.projects import stage_trials
from ringrift_cluster.projects.stage_trials import StageResult

#: Minimum time without output before a "still running" message is printed.
REMINDER_INTERVAL_S = 5.0


@dataclass(frozen=True)
class _RunningTrial:
    started_at: float
    activity: str
    #: The directory of the trial's logs, until a reminder has named it.
    folder: str = ""

    def describe(self, now: float) -> str:
        return f"{self.activity} ({now - self.started_at:.0f} s)"


class TrialProgressPrinter(stage_trials.TrialObserver):
    """Prints one line per finished trial to stderr. Running trials have temporary lines on a terminal."""

    def __init__(self, show_lines: Callable[..., None]) -> None:
        self._show_lines = show_lines
        self._last_output_at = time.monotonic()
        self._running: dict[str, _RunningTrial] = {}
        # Trials run in several threads.
        self._lock = RLock()

    def on_trial_started(self, stage: str, folder: str) -> None:
        self._set_running_trial(stage, _RunningTrial(time.monotonic(), "running", folder))

    def on_trial_progress(self, stage: str, progress: Progress) -> None:
        totals = {name: f" of {count}" for name, count in progress.total.items()}
        counts = ", ".join(f"{count}{totals.get(name, '')} {name}" for name, count in progress.counts.items())
        if trial := self._running.get(stage):
            self._set_running_trial(stage, replace(trial, activity=counts or trial.activity))

    def on_extra_trial_started(self, stage: str, what: str) -> None:
        self._set_running_trial(stage, _RunningTrial(time.monotonic(), f"testing {what}"))

    def on_extra_trial_finished(self, stage: str) -> None:
        self._set_running_trial(stage, None)

    def on_trial_finished(self, result: StageResult) -> None:
        self._set_running_trial(result.stage, None)
        summary = format_key_values(result.counts) or format_key_values(result.metrics) or Path(result.file).name
        if result.problem:
            message = f"failed: {result.problem.splitlines()[0]}"
        elif result.reused:
            message = f"passed in the previous attempt, and is unchanged: {summary}"
        elif result.seconds:
            message = f"passed in {result.seconds:.0f} s: {summary}"
        else:
            message = "not run; no problem found in its command"
        state, rest = re.split(r"(?=\W)", message, maxsplit=1)
        self._print_stage_message(result.stage, join_styled(style_state(state), rest))
        if result.curves is not None:
            advice = "none found; print lines such as `step 40 loss 0.5`, or write TensorBoard or CSV files to {out}"
            self._print_stage_message(result.stage, f"curves: {', '.join(result.curves) or advice}")

    def report_running_trials(self) -> None:
        """Refresh the temporary lines. If nothing was printed recently, also print where the slow trials' logs are."""
        with self._lock:
            self._show_running_trials()
            now = time.monotonic()
            # Print reminders less often the longer a stage runs.
            longest_s = max((now - trial.started_at for trial in self._running.values()), default=0)
            if now - self._last_output_at < max(REMINDER_INTERVAL_S, longest_s / 5):
                return
            for stage, trial in self._running.items():
                if trial.folder:
                    self._print_stage_message(stage, f"still running; logs are in {trial.folder}")
                    self._running[stage] = replace(trial, folder="")
                elif not can_redraw(sys.stderr):
                    self._print_stage_message(stage, trial.describe(now))

    def _set_running_trial(self, stage: str, trial: _RunningTrial | None) -> None:
        with self._lock:
            if trial is None:
                self._running.pop(stage, None)
            else:
                self._running[stage] = trial
            self._show_running_trials()

    def _show_running_trials(self) -> None:
        now = time.monotonic()
        self._show_lines(*(f"{stage:<12} {trial.describe(now)}" for stage, trial in self._running.items()))

    def _print_stage_message(self, stage: str, text: str) -> None:
        self._last_output_at = time.monotonic()
        print_text(join_styled(f"{stage:<12} ", text), err=True)


@contextmanager
def start_trial_progress_printer(*, quiet: bool) -> Iterator[stage_trials.TrialObserver]:
    """Yield an observer that prints trial progress to stderr, or prints nothing if `quiet` is set."""
    if quiet:
        yield stage_trials.TrialObserver()
        return
    finished = Event()
    with show_progress() as show_lines:
        printer = TrialProgressPrinter(show_lines)

        def report_every_second() -> None:
            while not finished.wait(1.0):
                printer.report_running_trials()

        thread = Thread(target=report_every_second, name="trials", daemon=True)
        thread.start()
        try:
            yield printer
        finally:
            finished.set()
            thread.join()
