"""Requests to remove files from the cluster."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from ringrift_cluster.protocol.base import DeduplicatedRequest, Seconds
from statemachine.types import Short


class FileRemoval(DeduplicatedRequest, frozen=True, kw_only=True):
    """Files to remove. Either all of them are removed, or none. More than 1,000 files are removed 1,000 at a time."""

    #: Each entry is a sha256, a prefix of at least 8 digits, or the name under which games were added.
    files: Annotated[tuple[Annotated[str, Meta(min_length=1, max_length=256)], ...], Meta(max_length=1000)] = ()
    #: Instead of `files`, remove the game files that this node has played.
    node_id: Short = ""
    #: With `node_id`, remove only the files from within this many seconds. 0 removes all of them.
    max_age_seconds: Seconds = 0
    #: If set, only files of this kind and config match.
    kind: Annotated[str, Meta(max_length=128)] = ""
    config: Annotated[str, Meta(max_length=64)] = ""
    #: Recorded in the events.
    reason: Short = ""
