"""API types for listing and downloading the output files of work items."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Cursor


class OutputFilter(Cursor, frozen=True, kw_only=True):
    work_id: Annotated[str, Meta(max_length=160, description="List the outputs of this work item.")] = ""
    test_id: Annotated[
        str, Meta(max_length=160, description="List the outputs of this A/B test, tournament or gating test.")
    ] = ""
    config: Annotated[
        str, Meta(max_length=160, description="Refuse the request if the item or test belongs to another config.")
    ] = ""


class OutputFile(Struct, frozen=True):
    """A file or directory that a work item produced."""

    #: The path relative to the job's output directory.
    path: str
    digest: str
    #: The artifact kind, such as `games` or `model`.
    kind: str
    size_bytes: int
    work_id: str
    #: The number of games in the file, or 0 if they were not counted.
    games: int = 0
    #: False if the file has expired or was removed.
    stored: bool = True


class OutputList(Struct, frozen=True):
    """A page of the files that work items produced."""

    outputs: list[OutputFile]
    next: str


class Downloaded(Struct, frozen=True):
    """The result of downloading several files."""

    #: The local files and directories that were written.
    files: list[str]
    size_bytes: int
    #: The number of games in the downloaded files, as far as they were counted.
    games: int
    #: The names of the files that could not be downloaded, because they have expired or no live node stores them.
    missing: list[str]
