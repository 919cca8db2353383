"""The alert about orphans: stored files that came from another cluster and are not registered in this one."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from ringrift_cluster.monitoring.alerts.kinds import AlertKind
from statemachine.query_results import Alarm
from statemachine.state import State
from statemachine.work.availability import REACHABLE

MAX_NAMED = 3


def find_orphaned_file_alerts(state: State) -> Iterator[Alarm]:
    """Report the orphans on reachable nodes and in their buckets."""
    files: dict[str, int] = {}
    for name in sorted(state.index.with_orphans):
        peer = state.peers[name]
        if peer.status in REACHABLE:
            files.update(peer.orphans or {})
    if files:
        yield build_orphan_alert(files)


ORPHANED_FILES = AlertKind("orphaned_files", "Nodes or buckets hold files of another cluster.")


def build_orphan_alert(files: Mapping[str, int]) -> Alarm:
    """Build the alert from the number of orphans by holder."""
    holders = sorted(files)
    names = ", ".join(holders[:MAX_NAMED]) + (", ..." if len(holders) > MAX_NAMED else "")
    total = sum(files.values())
    return ORPHANED_FILES.build_alert(
        total,
        f"{total} file {'copy' if total == 1 else 'copies'} from another cluster kept on {names}",
        "; see `ringrift-node artifacts orphans`, then run `artifacts register` or `artifacts purge`",
    )
