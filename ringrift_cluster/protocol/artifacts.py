"""Files, who holds them, and where copies are missing."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from executors.types import StorageStatus
from ringrift_cluster.protocol.base import Cursor, View
from statemachine.query_results import File, Manifest
from statemachine.schema.artifacts import Artifact
from statemachine.settings import Artifacts
from statemachine.types import Short

#: the size of the largest file that a node accepts
MAX_UPLOAD_BYTES = 4 * 1024 * 1024 * 1024


class ArtifactFilter(Cursor, frozen=True, kw_only=True):
    kind: Annotated[str, Meta(max_length=128, description="Only files of this kind (games, model, ...).")] = ""
    config: Annotated[str, Meta(max_length=64, description="Only files of this game config.")] = ""
    peer: Annotated[str, Meta(max_length=128, description="Only files this node holds.")] = ""


class ArtifactList(Struct, frozen=True):
    artifacts: list[Artifact]
    total: int
    next: str


class ManifestList(Struct, frozen=True):
    """Holders by name. `total_files` counts each file once, however many copies it has."""

    nodes: list[Manifest]
    total_files: int
    next: str


class NodeFiles(Struct, frozen=True):
    """A page of one node's files, newest first. A page may be short while there is more."""

    manifest: Manifest
    files: list[File]
    next: str


class PlanPage(View, frozen=True, kw_only=True):
    after: Annotated[int, Meta(ge=0, le=2**40, description="`next` of the answer before.")] = 0


class MissingCopy(Struct, frozen=True):
    """A copy that a storage node should fetch from `sources`, or that `via` should put into an object store."""

    digest: str
    kind: str
    size_bytes: int
    target: str
    via: str
    sources: tuple[str, ...]


class DoubtedCopy(Struct, frozen=True):
    digest: str
    holders: tuple[str, ...]


class Room(Struct, frozen=True):
    """What a storage node holds, and its quota; 0 is none."""

    node_id: str
    held_bytes: int
    quota_bytes: int


class SyncStatus(Struct, frozen=True):
    """The plan for the rows that were looked at, and what this node does about its part of it."""

    #: SYNCED: nothing is missing among these rows. SYNCING: copies are. LOST: a file has no holder that is there
    state: str
    missing: list[MissingCopy]
    missing_bytes: int
    #: files that nobody who is there can deliver
    lost: tuple[str, ...]
    doubted: list[DoubtedCopy]
    storage_nodes: list[Room]
    stores: list[str]
    #: how often a look was asked for
    asked: int
    rules: Artifacts
    total_files: int
    #: the rows that come next, as `after`; 0 at the end
    next: int
    node_id: str
    #: this node's own part; None before its agent has begun
    node: StorageStatus | None


class Sync(Struct, frozen=True, forbid_unknown_fields=True):
    reason: Short = ""


class ArtifactView(Struct, frozen=True):
    """A file and the live nodes that serve it: (peer, address)."""

    artifact: Artifact
    holders: tuple[tuple[str, str], ...]


class Stored(Struct, frozen=True):
    """`new` is false when the cluster knew the file already; this node is a holder now in any case."""

    digest: str
    size_bytes: int
    new: bool
    index: int


class Received(Struct, frozen=True):
    """How much of a file has come; `stored` once it is whole and verified."""

    received_bytes: int
    stored: bool
