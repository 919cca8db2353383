"""Requests to remove files from the cluster."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from ringrift_cluster.protocol.base import Outcome, Seconds
from ringrift_cluster.protocol.writes import DeduplicatedWrite, Post
from statemachine.types import Scope, Short


class FileRemoval(DeduplicatedWrite[Outcome], frozen=True, kw_only=True):
    """Remove artifacts from the cluster and delete their copies.

    Pipeline training jobs that read a removed artifact are cancelled and requeued without it. The request is rejected
    if any of the artifacts is needed for another purpose. The result lists the digests in `removed` and the affected
    work items in `cancelled`.

    Either all of the files are removed, or none. More than 1,000 files are removed 1,000 at a time.
    """

    route = Post(
        "/artifacts/remove",
        Scope.ADMIN,
        "artifacts",
        example={"files": ["3f2a" * 16], "kind": "games", "config": "connect-four", "reason": "it is truncated"},
        example_result={"removed": ["3f2a" * 16], "cancelled": []},
    )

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
