"""API types for orphans: stored files that belong to another cluster and are not registered in this one."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import asdict, astuple

from executors.storage.metadata import OrphanedCopy
from ringrift_cluster.protocol.base import Outcomes
from ringrift_cluster.protocol.writes import Post, Write
from statemachine.commands.origins import RowOrigin
from statemachine.commands.orphans import Origin, RegisterOrphan, RegisterOrphan2, RegisterOrphan3
from statemachine.types import Digest, Id, Scope

#: Maximum number of files per request.
PAGE_FILES = 200


class OrphanQuery(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    holder: Annotated[str, Meta(max_length=128, description="A bucket, as `store:...`. Default: this node.")] = ""
    after: Annotated[str, Meta(max_length=64, description="The `next` value of the previous response.")] = ""


class OrphanPage(Struct, frozen=True):
    """A page of the orphaned files on one node or bucket, ordered by digest."""

    #: False if the node has not scanned this location yet, or if another node audits the bucket.
    examined: bool
    orphans: list[OrphanedCopy] = []
    next: str = ""
    #: The other cluster that owns the bucket, if any.
    other_owner: str = ""


class OrphanRegistration(Write[Outcomes], frozen=True, omit_defaults=True):
    """Register files from another cluster as artifacts.

    Each result is false if the file was already registered. Within seconds, the nodes that have the files restore them
    to their artifact stores.
    """

    route = Post(
        "/sync/orphans/register",
        Scope.ADMIN,
        "sync",
        example={"files": [RegisterOrphan("3f2a" * 16, 9_000, "model", ("gpu-1",), "connect-four")]},
    )

    files: Annotated[list[RegisterOrphan], Meta(min_length=1, max_length=PAGE_FILES)]
    #: The origins of the files, by digest.
    origins: Annotated[dict[str, Origin], Meta(max_length=PAGE_FILES)] = {}
    #: Who created the files, by digest.
    row_origins: Annotated[dict[str, RowOrigin], Meta(max_length=PAGE_FILES)] = {}

    def __post_init__(self) -> None:
        if unknown := sorted(self.origins.keys() - {file.digest for file in self.files}):
            raise ValueError(f"`origins` has the digest {unknown[0][:64]!r}, which is not in `files`")
        if unknown := sorted(self.row_origins.keys() - self.origins.keys()):
            raise ValueError(f"`row_origins` has the digest {unknown[0][:64]!r}, which is not in `origins`")

    @classmethod
    def from_commands(cls, commands: Sequence[RegisterOrphan]) -> OrphanRegistration:
        """Separate the origins from the commands, because `files` takes only plain `RegisterOrphan` commands."""
        field_count = len(RegisterOrphan.__struct_fields__)
        files = [RegisterOrphan(*astuple(command)[:field_count]) for command in commands]
        origins = {command.digest: command.origin for command in commands if isinstance(command, RegisterOrphan2)}
        newest_commands = (command for command in commands if isinstance(command, RegisterOrphan3))
        row_origins = {command.digest: command.row_origin for command in newest_commands if command.row_origin}
        return cls(files, origins, row_origins)

    def to_commands(self) -> list[RegisterOrphan]:
        return [self._build_command(file) for file in self.files]

    def _build_command(self, file: RegisterOrphan) -> RegisterOrphan:
        origin, row_origin = self.origins.get(file.digest), self.row_origins.get(file.digest)
        if origin is None:
            return file
        if row_origin is None:
            return RegisterOrphan2(**asdict(file), origin=origin)
        return RegisterOrphan3(**asdict(file), origin=origin, row_origin=row_origin)


class PurgedOrphans(Struct, frozen=True):
    """The files that were deleted. Requested files that are not orphans are omitted."""

    digests: list[str]


class OrphanPurge(Write[PurgedOrphans], frozen=True):
    """Delete files from other clusters that are stored on this node or in its bucket.

    Files that are registered in this cluster are never deleted.
    """

    route = Post(
        "/sync/orphans/purge",
        Scope.ADMIN,
        "sync",
        example={"holder": "gpu-1", "digests": ["3f2a" * 16]},
        errors=("unreachable",),
    )

    #: This node, or a bucket that this node audits.
    holder: Id
    #: The files to delete.
    digests: Annotated[list[Digest], Meta(min_length=1, max_length=PAGE_FILES)]


class ClaimedBucket(Struct, frozen=True):
    """The bucket that this cluster now owns."""

    #: The bucket, as `store:...`.
    holder: str


class BucketClaim(Write[ClaimedBucket], frozen=True):
    """Take over this node's bucket from another cluster.

    The other cluster can no longer write to the bucket. Its files are kept as orphans unless they are registered in
    this cluster.
    """

    route = Post(
        "/sync/bucket/claim", Scope.ADMIN, "sync", example={"holder": "store:models/ringrift"}, errors=("unreachable",)
    )

    #: The bucket, as `store:...`.
    holder: Id
