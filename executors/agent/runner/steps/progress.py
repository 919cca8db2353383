"""Tracks the progress of a running job for inclusion in heartbeats."""

from __future__ import annotations

from executors.jobs.job_dir import JobDir
from executors.results.progress import ProgressReader
from executors.types import Progress
from statemachine.settings.templates import Template


class JobProgressTracker:
    """The progress totals of one run of a job process. The totals start from zero after each restart."""

    def __init__(self, folder: JobDir, template: Template | None) -> None:
        self._folder = folder
        self._reader = ProgressReader.create_for_template(folder.path, template)
        self.totals: Progress | None = None
        #: Time at which the totals were last sent, or 0 if they must be sent again.
        self.sent_s = 0.0

    def read_progress_if_report_due(self, now_s: float, every_s: float) -> bool:
        """Read the progress files and return whether there are totals to send. If so, mark the totals as sent."""
        if now_s - self.sent_s < every_s:
            return False
        new_totals = self._folder.read_new_progress(self._reader)
        if new_totals is None and (self.sent_s or self.totals is None):
            return False
        self.totals, self.sent_s = new_totals or self.totals, now_s
        return True
