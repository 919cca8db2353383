"""What heartbeats tell of a program that runs."""

from __future__ import annotations

from executors.jobs.job_dir import JobDir
from executors.results.progress import ProgressReader
from executors.types import Progress
from statemachine.settings.templates import Template


class ProgressReports:
    """The totals of one start of a program: each counts from nothing."""

    def __init__(self, folder: JobDir, template: Template | None) -> None:
        self._folder = folder
        self._reader = ProgressReader.of(folder.path, template)
        self.totals: Progress | None = None
        #: when they were last sent; 0 when they have to be sent again
        self.sent_s = 0.0

    def is_due(self, now_s: float, every_s: float) -> bool:
        """Whether there are totals to send, which then count as sent; reads files."""
        if now_s - self.sent_s < every_s:
            return False
        fresh = self._folder.progress(self._reader)
        if fresh is None and (self.sent_s or self.totals is None):
            return False
        self.totals, self.sent_s = fresh or self.totals, now_s
        return True
