"""API types for artifacts, their replicas and their replication status."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from executors.types import MAX_BATCH_FILES, StorageStatus
from ringrift_cluster.protocol.base import Cursor, Outcome, View
from ringrift_cluster.protocol.writes import Post, Reason, Write
from statemachine.query_results import File, Manifest
from statemachine.schema.artifacts import Artifact
from statemachine.settings import Artifacts
from statemachine.types import Digest, Scope

#: The size of the largest file that a node accepts.
MAX_UPLOAD_BYTES = 4 * 1024 * 1024 * 1024


class ArtifactFilter(Cursor, frozen=True, kw_only=True):
    kind: Annotated[str, Meta(max_length=128, description="Filter by artifact kind (games, model, ...).")] = ""
    config: Annotated[str, Meta(max_length=64, description="Filter by config.")] = ""
    peer: Annotated[str, Meta(max_length=128, description="Return only artifacts that this node stores.")] = ""


class ArtifactList(Struct, frozen=True):
    """A page of artifacts, newest first."""

    artifacts: list[Artifact]
    #: Number of artifacts in the cluster, regardless of the filters.
    total: int
    next: str


class ManifestList(Struct, frozen=True):
    """A page of the nodes that store artifacts, by name. `total_files` counts each artifact once, not per replica."""

    nodes: list[Manifest]
    total_files: int
    next: str


class NodeFiles(Struct, frozen=True):
    """A page of one node's artifacts, newest first. A page may be short even if more pages follow."""

    #: A summary of all files on the node.
    manifest: Manifest
    files: list[File]
    next: str


class SyncStatusQuery(View, frozen=True, kw_only=True):
    after: Annotated[int, Meta(ge=0, le=2**40, description="The `next` value of the previous response.")] = 0


class MissingCopy(Struct, frozen=True):
    """A missing replica. A storage node must fetch it from `sources`, or `via` must upload it to an object store."""

    digest: str
    #: The artifact kind, such as `games` or `model`.
    kind: str
    size_bytes: int
    #: The node or object store that should receive the copy.
    target: str
    #: The node that uploads the file, if `target` is an object store.
    via: str
    #: The nodes that can provide the file.
    sources: tuple[str, ...]


class DoubtedCopy(Struct, frozen=True):
    """An artifact with copies that were reported as corrupt and have not been verified yet."""

    digest: str
    #: The nodes whose copies await verification.
    holders: tuple[str, ...]


class Room(Struct, frozen=True):
    """The used space and the quota of a storage node. A quota of 0 means no quota."""

    node_id: str
    #: The total size of the artifacts on the node.
    held_bytes: int
    quota_bytes: int


class SyncStatus(Struct, frozen=True):
    """The missing replicas of all artifacts, a page of the replication plan, and this node's progress on its part."""

    #: SYNCED if no artifact lacks a replica, SYNCING if one does, LOST if an artifact has no live replica.
    #: An optional second copy counts as lacking only while a node has room for it.
    state: str
    #: The replicas that are planned for the artifacts of this page.
    missing: list[MissingCopy]
    #: The total size of all missing replicas.
    missing_bytes: int
    #: The artifacts of this page that no live node can serve.
    lost: tuple[str, ...]
    #: Artifacts with copies that were reported as corrupt and have not been verified yet.
    doubted: list[DoubtedCopy]
    #: The space on each storage node.
    storage_nodes: list[Room]
    #: The object stores that nodes can access.
    stores: list[str]
    #: Number of times that a sync has been requested.
    asked: int
    #: The replication settings.
    rules: Artifacts
    #: Number of artifacts in the cluster.
    total_files: int
    #: The `after` value for the next page, or 0 on the last page.
    next: int
    #: The responding node.
    node_id: str
    #: This node's storage status, or None before its agent has started.
    node: StorageStatus | None
    #: The numbers of all missing replicas and of all lost artifacts.
    missing_copies: int = 0
    lost_files: int = 0
    #: The storage nodes that cannot accept a missing replica, and why.
    obstacle: str = ""
    #: The headlines of the alerts about failing uploads, failing storage, and files that depend on one machine.
    failures: tuple[str, ...] = ()


class Sync(Write[Outcome], frozen=True):
    """Make every node synchronize its artifacts now.

    Each node rescans its artifact directory, clears its record of unresponsive nodes, and immediately transfers missing
    copies. The result is the total number of synchronizations requested so far.
    """

    route = Post("/admin/sync/trigger", Scope.ADMIN, "sync", example={"reason": "after the move"}, example_result=1)

    reason: Reason = ""


class ArtifactInfoQuery(View, frozen=True, kw_only=True):
    needs: Annotated[bool, Meta(description="Also report what needs the artifact.")] = False


class ArtifactView(Struct, frozen=True):
    """An artifact and the live nodes that serve it, as (node ID, address) pairs."""

    artifact: Artifact
    holders: tuple[tuple[str, str], ...]
    #: What needs the artifact, such as `champion of hex8_2p`. An artifact that nothing needs is kept for its lifetime.
    #: Null unless the request has `needs=true`.
    needed_as: tuple[str, ...] | None = None
    #: The number of copies that the artifact needs in order to be durable.
    missing_copies: int = 0


class Stored(Struct, frozen=True):
    """The result of an upload to this node. `new` is false if the artifact was already registered.

    This node stores a replica in either case.
    """

    digest: str
    size_bytes: int
    new: bool
    index: int


class Received(Struct, frozen=True, omit_defaults=True):
    """The progress of a chunked upload. `stored` is true once the file is complete and verified."""

    received_bytes: int
    stored: bool
    #: The number of bytes that the node has fetched, if it is downloading the file itself.
    fetched_bytes: int = 0
    #: Whether the node is fetching the file, or is about to, from a node that it can reach.
    will_fetch: bool = False


class StoredBatch(Struct, frozen=True):
    """The result of an upload of several small artifacts."""

    #: The digests of the artifacts that this node has stored.
    stored: tuple[str, ...]


class ArtifactBatch(Struct, frozen=True, forbid_unknown_fields=True):
    """A request for the contents of several small artifacts."""

    #: The SHA-256 digests of the artifacts.
    digests: Annotated[tuple[Digest, ...], Meta(min_length=1, max_length=MAX_BATCH_FILES)]
