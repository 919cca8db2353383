"""Queries about the files that hold the loss curves of ended training jobs.

The `name` of such a file is the ID of its work item, which links the file to a model after the job has been deleted.
Nothing depends on these files, so a lost file is neither reported nor waited for.
"""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.feature_levels import LOSS_CURVE_FILES
from statemachine.schema.artifacts import LOSS_CURVES, Artifact
from statemachine.state import State


def is_loss_file_kind(state: State, kind: str) -> bool:
    return kind == LOSS_CURVES and state.cluster.supports(LOSS_CURVE_FILES)


def iter_loss_files(state: State) -> Iterator[Artifact]:
    """Yield the loss files of each config, newest first."""
    for group in sorted(group for group in state.index.artifacts if is_loss_file_kind(state, group[0])):
        yield from (state.artifacts[digest] for _, digest in reversed(state.index.artifacts[group]))


def find_newest_loss_file(state: State, job_or_work: str) -> Artifact | None:
    """Return the loss file of a job, or the newest one of a work item. The job and the item may have been deleted."""
    files = (file for file in iter_loss_files(state) if job_or_work in (file.job, file.name))
    return max(files, key=lambda file: file.seq, default=None)
