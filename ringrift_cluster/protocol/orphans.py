"""Orphans: stored files of another cluster that this cluster does not list."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from executors.storage.metadata import Orphan
from statemachine.commands.orphans import RegisterOrphan
from statemachine.types import Digest, Id

#: files per request
PAGE_FILES = 200


class OrphanQuery(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    holder: Annotated[str, Meta(max_length=128, description="A bucket, as `store:...`. Default: this node.")] = ""
    after: Annotated[str, Meta(max_length=64, description="`next` of the previous response.")] = ""


class OrphanPage(Struct, frozen=True):
    """A page of the orphans of one holder, ordered by digest."""

    #: false if the node has not examined this holder yet, or another node audits the bucket
    examined: bool
    orphans: list[Orphan] = []
    next: str = ""
    #: the other cluster that owns the bucket, if any
    other_owner: str = ""


class OrphanRegistration(Struct, frozen=True, forbid_unknown_fields=True):
    files: Annotated[list[RegisterOrphan], Meta(min_length=1, max_length=PAGE_FILES)]


class OrphanPurge(Struct, frozen=True, forbid_unknown_fields=True):
    #: this node, or the bucket that it audits
    holder: Id
    digests: Annotated[list[Digest], Meta(min_length=1, max_length=PAGE_FILES)]


class PurgedOrphans(Struct, frozen=True):
    """The files that were deleted. Requested files that are not orphans are left out."""

    digests: list[str]


class BucketClaim(Struct, frozen=True, forbid_unknown_fields=True):
    #: the bucket, as `store:...`
    holder: Id


class ClaimedBucket(Struct, frozen=True):
    holder: str
