"""Records the recent periods in which the cluster itself has kept a node or a GPU out of service."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.feature_levels import OUTAGE_RECORDS
from statemachine.schema.peers import Outage, Peer
from statemachine.txn import Txn

#: The `gpu` of an outage that concerns all of a node.
WHOLE_NODE = ""
#: How long an outage stays on record after its end, so that a recurrence is known.
HISTORY_MS = 3_600_000
#: Only the latest of the ended outages are kept.
MAX_ENDED_OUTAGES = 64


def find_current_outage(node: Peer, gpu: str, now_ms: int) -> Outage | None:
    return next((outage for outage in node.outages or () if outage.gpu == gpu and outage.lasts_beyond(now_ms)), None)


def record_outage(txn: Txn, name: str, gpu: str, reason: str, until_ms: int) -> None:
    """Start an outage, or extend the current one."""
    if not txn.cluster.supports(OUTAGE_RECORDS):
        return
    node, now_ms = txn.peers.require(name), txn.now_ms
    current = find_current_outage(node, gpu, now_ms)
    others = [outage for outage in node.outages or () if outage is not current]
    ended = [outage for outage in others if now_ms - HISTORY_MS < outage.until_ms <= now_ms and outage.until_ms]
    lasting = [outage for outage in others if outage.lasts_beyond(now_ms)]
    outage = Outage(gpu, reason, current.started_at_ms if current else now_ms, until_ms)
    txn.peers.change(name, outages=(*ended[-MAX_ENDED_OUTAGES:], *lasting, outage))


def end_outage(txn: Txn, name: str, gpu: str) -> None:
    node = txn.peers.require(name)
    if current := find_current_outage(node, gpu, txn.now_ms):
        ended = replace(current, until_ms=txn.now_ms)
        txn.peers.change(name, outages=tuple(ended if outage is current else outage for outage in node.outages or ()))
