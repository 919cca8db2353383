"""Describes the missing copies of artifacts, and starts their replication."""

from __future__ import annotations

from executors.types import StorageStatus
from ringrift_cluster.monitoring.alerts.copies import find_files_on_one_machine
from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from ringrift_cluster.monitoring.alerts.node_problems import TRANSFER_PROBLEMS, find_node_problems
from ringrift_cluster.operations.planning import Planner
from ringrift_cluster.protocol.artifacts import (
    DoubtedCopy,
    MissingCopy,
    Room,
    Sync,
    SyncStatus,
)
from statemachine.artifacts import replication
from statemachine.artifacts.durability import storage_nodes
from statemachine.artifacts.shortfall import Shortfall
from statemachine.commands.artifacts import RequestSync
from statemachine.state import State

#: Maximum number of artifacts listed in one `/sync/status` response.
SYNC_PAGE_SIZE = 1_000


def build_sync_status(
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


@Planner
def trigger_artifact_sync(request: Sync) -> RequestSync:
    return RequestSync(reason=request.reason)
