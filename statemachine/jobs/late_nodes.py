"""Records the nodes whose late jobs have lost against their replacements.

A late job alone proves nothing about its node, because the program may have become slower everywhere.
"""

from __future__ import annotations

from statemachine.schema.jobs import Job
from statemachine.schema.peers import LostRaces, Peer
from statemachine.schema.work import Work
from statemachine.txn import Txn

#: How long a node is the last choice after its first lost race. Each repetition doubles this time.
FIRST_AVOIDANCE_MS = 1_800_000
MAX_DOUBLINGS = 6


def blame_node_of_late_job(txn: Txn, item: Work, winner: Job) -> None:
    """Blame the node of an item's late job, if there is one, after `winner` has completed the item."""
    for number in range(item.grants_before + 1, item.grants + 1):
        job = txn.jobs.require(f"{item.work}.{number}")
        node = txn.peers.get(job.peer)
        if not job.late or node is None or job.peer == winner.peer:
            continue
        records = node.lost_races or {}
        count = records[job.work_type].count if job.work_type in records else 0
        until_ms = txn.now_ms + (FIRST_AVOIDANCE_MS << min(count, MAX_DOUBLINGS))
        records = records | {job.work_type: LostRaces(count + 1, until_ms)}
        txn.peers.change(node.peer, lost_races=dict(sorted(records.items())))
        txn.emit("PeerAvoided", node.peer, job=job.job, peer=winner.peer, **txn.work_event_details(job))


def find_avoidance_end_ms(node: Peer, work_type: str) -> int:
    """Return until when a node is the last choice for a work type, or 0 if it has never lost a race."""
    races = node.lost_races.get(work_type) if node.lost_races else None
    return races.until_ms if races else 0
