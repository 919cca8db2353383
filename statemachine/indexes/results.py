"""Indexes of the archives that hold the results of users' commands, by the jobs that list them as outputs."""

from __future__ import annotations

from operator import attrgetter

from statemachine.indexes.groups import add_or_remove_group_member, adjust_count
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.schema.jobs import Job
from statemachine.types import Output

_KIND = attrgetter("kind")


def list_result_archives(job: Job) -> list[Output]:
    return list({output.digest: output for output in job.outputs if output.kind == SWEEP_RESULTS}.values())


class ResultIndexes:
    def __init__(self) -> None:
        super().__init__()
        #: The jobs that list each archive, in no particular order. The lines of a shared job list the same archive.
        self.jobs_by_archive: dict[str, dict[str, None]] = {}
        #: The number of jobs that list each archive, by work type and then by (digest, size), in no particular order.
        self.archives_by_type: dict[str, dict[tuple[str, int], int]] = {}
        #: The total size of the distinct archives of each work type.
        self.archive_bytes_by_type: dict[str, int] = {}

    def _index_results_of_job(self, key: str, old: Job | None, new: Job | None) -> None:
        for job, delta in ((old, -1), (new, 1)):
            if job is not None and SWEEP_RESULTS in map(_KIND, job.outputs):
                for archive in list_result_archives(job):
                    add_or_remove_group_member(self.jobs_by_archive, archive.digest, key, delta)
                    self._update_archives_of_type(job.work_type, archive, delta)

    def _update_archives_of_type(self, work_type: str, archive: Output, delta: int) -> None:
        archives = self.archives_by_type.setdefault(work_type, {})
        previous_count = len(archives)
        adjust_count(archives, (archive.digest, archive.size_bytes), delta)
        if not archives:
            del self.archives_by_type[work_type], self.archive_bytes_by_type[work_type]
        elif len(archives) != previous_count:
            previous_bytes = self.archive_bytes_by_type.get(work_type, 0)
            self.archive_bytes_by_type[work_type] = previous_bytes + delta * archive.size_bytes
