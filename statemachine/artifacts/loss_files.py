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


def find_loss_file(state: State, name: str) -> Artifact | None:
    """Return the newest loss file of a job or a work item, the loss file of a model, or the file with this digest.

    The ID of a deleted item can be used again, so a model's curves are the last ones that precede the model.
    """
    if (model := state.models.get(name)) is not None:
        files = [file for file in iter_loss_files(state) if file.name == model.work and file.seq < model.seq]
    else:
        files = [file for file in iter_loss_files(state) if name in (file.job, file.name, file.digest)]
    return max(files, key=lambda file: file.seq, default=None)
