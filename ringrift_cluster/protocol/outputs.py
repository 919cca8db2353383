"""API types for listing and downloading the output files of work items."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct

from ringrift_cluster.protocol.base import Cursor


class OutputFilter(Cursor, frozen=True, kw_only=True):
    work_id: Annotated[str, Meta(max_length=160, description="List the outputs of this work item.")] = ""
    test_id: Annotated[
        str, Meta(max_length=160, description="List the outputs of this A/B test, tournament or gating test.")
    ] = ""
    work_type: Annotated[
        str, Meta(max_length=160, description="List the outputs of the finished work items of this type.")
    ] = ""
    config: Annotated[
        str, Meta(max_length=160, description="Refuse the request if the item or test belongs to another config.")
    ] = ""


class OutputFile(Struct, frozen=True):
    """A file or directory that a work item produced."""

    #: The path relative to the job's output directory. For `sweep_results`, the command's directory in the archive.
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
    #: For the results of a command that has failed or was cancelled, the ID of its job.
    failed_job: str = ""
    #: For the results of a command, the first files that they lack, each with the reason.
    omitted: str = ""


class OutputList(Struct, frozen=True):
    """A page of the files that work items produced."""

    outputs: list[OutputFile]
    next: str
    #: For a test, the number of games that it has counted, including those of work items that have expired.
    total_games: int = 0


OmissionReason = Literal[
    "expired", "unreachable", "unreadable", "other_format", "other_kind", "duplicate", "not_selected", "uncounted"
]


class Omission(Struct, frozen=True):
    """The games and files that a download omitted for one reason."""

    reason: OmissionReason
    games: int
    #: The names of the files, as far as the cluster still lists them.
    files: list[str]


class Downloaded(Struct, frozen=True):
    """What a download delivered, and why it omitted the rest."""

    #: The local files and directories that hold the data, including those that were already identical.
    files: list[str]
    size_bytes: int
    #: The number of games in the delivered files, as far as they were counted.
    games: int
    #: The names of the requested files that could not be delivered. Expired games do not count as missing.
    missing: list[str]
    #: The number of games of the work item, config or test, including the omitted ones.
    total_games: int
    #: The number of stored files that were delivered, and that number plus the files in `omitted`.
    delivered_files: int
    total_files: int
    #: The number of `files` that were already identical.
    unchanged_files: int
    omitted: list[Omission]
    #: The files that the nodes have omitted from the results of commands, by work item.
    omitted_results: dict[str, str] = {}
