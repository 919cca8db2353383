"""The alert about orphans: stored files that came from another cluster and are not registered in this one."""

from __future__ import annotations

from collections.abc import Iterator

from executors.text.plurals import format_count
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.state import State
from statemachine.work.availability import REACHABLE

ORPHANED_FILES = AlertKind("orphaned_files", "Nodes or buckets hold files of another cluster.")


def find_orphaned_files(state: State) -> Iterator[AlertCondition]:
    """Report the orphans on reachable nodes and in their buckets."""
    files: dict[str, int] = {}
    for name in sorted(state.index.with_orphans):
        peer = state.peers[name]
        if peer.status in REACHABLE:
            files.update(peer.orphans or {})
    for holder, count in sorted(files.items()):
        cause = f"{holder} keeps {format_count(count, 'file')} from another cluster"
        remedy = "see `ringrift-node artifacts orphans`, then run `artifacts register` or `artifacts purge`"
        yield AlertCondition(ORPHANED_FILES.name, cause, remedy, subject=holder, count=count)
