"""Commands with which a node reports what a program found in its checkpoint directory, and what it left there."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import CHECKPOINT_FALLBACK
from statemachine.types import Digest, Natural, Ref, Scope

_Hash = Annotated[str, Meta(max_length=64)]


class CheckpointContents(Struct, frozen=True, forbid_unknown_fields=True, gc=False):
    """Hashes that show whether a program has saved. Both are empty for an empty directory or unknown contents."""

    #: The hash of all files except logs.
    files: _Hash = ""
    #: The hash of those files except text files, such as the options that a program writes whenever it starts.
    binary_files: _Hash = ""


class SaveCheckpoint2(BaseCommand, frozen=True, tag="job.checkpoint.2"):
    """Register a job's checkpoint, like `SaveCheckpoint`, with the facts that a fallback needs."""

    required_level = CHECKPOINT_FALLBACK
    required_scope = Scope.NODE

    job: Ref
    fence: Natural
    digest: Digest
    size_bytes: Natural
    contents: CheckpointContents
    #: Whether the directory was packed after the program had ended.
    final: bool


class ReportResume(BaseCommand, frozen=True, tag="job.resume"):
    """Report the checkpoint from which a job's program is about to start or restart."""

    required_level = CHECKPOINT_FALLBACK
    required_scope = Scope.NODE

    job: Ref
    fence: Natural
    #: The checkpoint that the node restored, or empty if it restored none.
    digest: _Hash
    #: The contents of the directory. They differ from the checkpoint's if the node has kept later changes.
    contents: CheckpointContents
