"""Routes that show which nodes store each artifact, and that start the replication of missing copies."""

from __future__ import annotations

from executors.types import StorageStatus
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, READ
from ringrift_cluster.api.reads import read_state, read_state_per_key, split_into_chunks
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command
from ringrift_cluster.monitoring.alerts.copies import find_files_on_one_machine
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from ringrift_cluster.monitoring.alerts.node_problems import TRANSFER_PROBLEMS, find_node_problems
from ringrift_cluster.operations.lookups import paginate
from ringrift_cluster.protocol.artifacts import (
    DoubtedCopy,
    ManifestList,
    MissingCopy,
    NodeFiles,
    Room,
    Sync,
    SyncStatus,
    SyncStatusQuery,
)
from ringrift_cluster.protocol.base import Cursor, Outcome
from ringrift_cluster.protocol.problems import Problem
from statemachine.artifacts import registry as artifact_registry
from statemachine.artifacts import replication
from statemachine.artifacts.durability import storage_nodes
from statemachine.artifacts.shortfall import Shortfall, combine_shortfalls, measure_shortfall
from statemachine.commands.artifacts import RequestSync
from statemachine.errors import Code
from statemachine.state import State

router = Router("sync")

#: Maximum number of artifacts listed in one `/sync/status` response.
SYNC_PAGE_SIZE = 1_000
#: Number of artifacts that are checked for missing copies at a time, so that Raft entries are applied in between.
FILES_PER_CHUNK = 1_000


@router.get("/manifest", dependencies=[READ])
def get_cluster_manifest(state: State, query: Cursor) -> ManifestList:
    """Summarize the artifacts on each node by kind and config.

    The list includes object stores, whose names start with `store:`. The totals come from counters, so no scan is
    needed.
    """
    nodes, after = artifact_registry.list_holder_manifests(state, query.after, query.limit)
    return ManifestList(nodes, len(state.artifacts), after)


async def _read_node_file_page(call: RequestContext, name: str, query: Cursor) -> NodeFiles:
    def build_file_page(state: State) -> NodeFiles:
        own_node_id = call.services.replica.status().node_id
        if name != own_node_id and name not in state.peers and name not in state.index.held:
            raise Problem(Code.NOT_FOUND, f"no node {name!r} is known, and no artifacts are stored under that name")
        artifacts, after = paginate(state.artifacts, query, lambda artifact: name in artifact.holders)
        return NodeFiles(
            artifact_registry.build_holder_manifest(state, name),
            [artifact_registry.build_manifest_entry(artifact, name) for artifact in artifacts],
            after,
        )

    return await read_state(call, build_file_page, query)


@router.get("/data_manifest", dependencies=[READ])
async def list_local_files(call: RequestContext, query: Cursor) -> NodeFiles:
    """List the artifacts on this node."""
    return await _read_node_file_page(call, call.services.replica.status().node_id, query)


@router.get("/manifest/{peer_id:any}", dependencies=[READ])
async def list_node_files(call: RequestContext, peer_id: str, query: Cursor) -> NodeFiles:
    """List the artifacts on a node or in an object store.

    Specify an object store by its name, `store:...`.
    """
    return await _read_node_file_page(call, peer_id, query)


def _build_sync_status(
    state: State, shortfall: Shortfall, after: int, node_id: str, node: StorageStatus | None
) -> SyncStatus:
    page_end = after + SYNC_PAGE_SIZE
    plan = replication.plan_copies_of_files(state, shortfall.digests[after:page_end])
    spare_copies = replication.plan_spare_copies(state, shortfall.digests[after:page_end])
    missing = [
        MissingCopy(
            planned.digest,
            planned.kind,
            planned.size_bytes,
            planned.target,
            planned.via,
            tuple(name for name, _ in (*planned.sources, *planned.store_nodes)),
        )
        for planned in (*plan.copies, *spare_copies)
    ]
    if shortfall.lost:
        sync_state = "LOST"
    elif shortfall.digests:
        sync_state = "SYNCING"
    else:
        sync_state = "SYNCED"
    transfer_problems = (problem for problem in find_node_problems(state) if problem.code in TRANSFER_PROBLEMS)
    alerts = group_into_alerts((*transfer_problems, *find_files_on_one_machine(state)))
    return SyncStatus(
        state=sync_state,
        missing=missing,
        missing_bytes=shortfall.size_bytes,
        lost=tuple(digest for digest in shortfall.digests[after:page_end] if digest in shortfall.lost),
        doubted=[
            DoubtedCopy(digest, state.artifacts[digest].doubted)
            for digest in sorted(state.index.doubted)[:SYNC_PAGE_SIZE]
        ],
        storage_nodes=[
            Room(name, state.index.held_bytes(name), peer.facts.store_bytes)
            for name, peer in sorted(storage_nodes(state).items())
        ],
        stores=sorted(state.index.store_nodes),
        asked=state.cluster.syncs,
        rules=state.artifact_rules,
        total_files=len(state.artifacts),
        next=page_end if page_end < len(shortfall.digests) else 0,
        node_id=node_id,
        node=node,
        missing_copies=shortfall.copies,
        lost_files=len(shortfall.lost),
        obstacle=shortfall.obstacle,
        failures=tuple(alert.headline for alert in alerts),
    )


@router.get("/sync/status", dependencies=[READ])
async def get_sync_status(call: RequestContext, query: SyncStatusQuery) -> SyncStatus:
    """Get the artifact replication status.

    The state and the totals cover all artifacts. The lists cover up to 1,000 of the artifacts that lack copies: the
    lost ones, and then the newest. The plan is derived only from the cluster state, and each node performs its own
    part. `node` describes this node's current activity.
    """
    services = call.services
    node_id, storage_status = services.replica.status().node_id, services.files.read_storage_status()
    parts = await read_state_per_key(
        call,
        lambda state: split_into_chunks(list(reversed(state.artifacts)), FILES_PER_CHUNK),
        measure_shortfall,
        query,
    )
    shortfall = combine_shortfalls(parts)
    return await read_state(
        call, lambda state: _build_sync_status(state, shortfall, query.after, node_id, storage_status)
    )


@router.post("/admin/sync/trigger", dependencies=[ADMIN])
async def trigger_artifact_sync(call: RequestContext, body: Sync) -> Outcome:
    """Make every node synchronize its artifacts now.

    Each node rescans its artifact directory, clears its record of unresponsive nodes, and immediately transfers missing
    copies. The result is the total number of synchronizations requested so far.
    """
    return await commit_command(call, RequestSync(reason=body.reason))
