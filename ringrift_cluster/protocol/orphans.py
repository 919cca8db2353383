"""API types for orphans: stored files that belong to another cluster and are not registered in this one."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from executors.storage.metadata import OrphanedCopy
from statemachine.commands.orphans import RegisterOrphan
from statemachine.types import Digest, Id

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


class OrphanRegistration(Struct, frozen=True, forbid_unknown_fields=True):
    files: Annotated[list[RegisterOrphan], Meta(min_length=1, max_length=PAGE_FILES)]


class OrphanPurge(Struct, frozen=True, forbid_unknown_fields=True):
    #: This node, or a bucket that this node audits.
    holder: Id
    digests: Annotated[list[Digest], Meta(min_length=1, max_length=PAGE_FILES)]


class PurgedOrphans(Struct, frozen=True):
    """The files that were deleted. Requested files that are not orphans are omitted."""

    digests: list[str]


class BucketClaim(Struct, frozen=True, forbid_unknown_fields=True):
    #: The bucket, as `store:...`.
    holder: Id


class ClaimedBucket(Struct, frozen=True):
    holder: str
