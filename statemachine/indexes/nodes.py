"""Indexes of nodes."""

from __future__ import annotations

from collections.abc import Iterable

from statemachine.schema.artifacts import STORE
from statemachine.schema.peers import SSH, Peer, PeerStatus


class PeerIndexes:
    """Indexes of nodes by status, role, label and capability."""

    def __init__(self) -> None:
        super().__init__()
        self.peers_by_status: dict[PeerStatus, int] = dict.fromkeys(PeerStatus, 0)
        #: The nodes that can access each object store, regardless of their status.
        self.store_nodes: dict[str, set[str]] = {}
        #: Nodes that report a reason for not accepting jobs, regardless of their status.
        self.not_ready: set[str] = set()
        #: Nodes that report a faulty GPU, regardless of their status.
        self.with_faulty_gpus: set[str] = set()
        #: The nodes that have each label, regardless of their status.
        self.labelled: dict[str, set[str]] = {}
        #: The nodes whose release supports at most each feature level, regardless of their status.
        self.peers_by_level: dict[int, set[str]] = {}
        #: Nodes that joined as voters.
        self.voter_peers: set[str] = set()
        #: Nodes that are neither ephemeral nor SSH hosts.
        self.with_own_disk: set[str] = set()
        self.draining_or_dead: set[str] = set()
        #: Nodes that are not alive, and whose absence is not a fault.
        self.departed: set[str] = set()
        #: Nodes to which the leader has lost its connection, regardless of their status.
        self.disconnected: set[str] = set()
        #: Nodes that report files belonging to another cluster.
        self.with_orphans: set[str] = set()
        #: Nodes that report problems of their own, regardless of their status.
        self.with_problems: set[str] = set()
        #: Nodes whose late jobs have lost against their replacements, however long ago.
        self.with_lost_races: set[str] = set()
        #: Nodes that have displaced a running process, however long ago.
        self.with_displaced_process: set[str] = set()
        #: Nodes that have a record of an outage, however long ago.
        self.with_outages: set[str] = set()
        #: Nodes whose latest items of a sweep have failed, however long ago.
        self.with_failure_series: set[str] = set()
        #: The nodes that cannot run each job template or code version, regardless of their status.
        self.lacking: dict[str, set[str]] = {}
        #: The nodes that have a record of start failures for each work type, even if the record is no longer relevant.
        self.start_failures: dict[str, set[str]] = {}
        #: The nodes that have a record of unconfirmed failures for each program.
        self.program_failures: dict[str, set[str]] = {}

    def _index_peer(self, key: str, old: Peer | None, new: Peer | None) -> bool:
        if old is None or new is None or old.facts is not new.facts:
            self._update_labels(key, old, new)
            old_levels, new_levels = ([node.facts.feature_level] if node else [] for node in (old, new))
            _move_node_between_index_keys(self.peers_by_level, key, old_levels, new_levels)
            if new is not None and new.facts.not_ready:
                self.not_ready.add(key)
            else:
                self.not_ready.discard(key)
            if new is not None and any(gpu.fault for gpu in new.facts.gpus):
                self.with_faulty_gpus.add(key)
            else:
                self.with_faulty_gpus.discard(key)
        for members, belongs in (
            (self.voter_peers, new is not None and new.role == "voter"),
            (self.with_own_disk, new is not None and not new.ephemeral and new.role != SSH),
            (self.draining_or_dead, new is not None and (new.draining or new.status is PeerStatus.DEAD)),
            (self.departed, new is not None and new.status is not PeerStatus.ALIVE and new.may_be_absent),
            (self.disconnected, new is not None and bool(new.disconnected)),
            (self.with_orphans, new is not None and bool(new.orphans)),
            (self.with_problems, new is not None and bool(new.problems or new.failing_tasks)),
            (self.with_lost_races, new is not None and bool(new.lost_races)),
            (self.with_displaced_process, new is not None and bool(new.displaced)),
            (self.with_outages, new is not None and bool(new.outages)),
            (self.with_failure_series, new is not None and bool(new.failure_series)),
        ):
            if belongs:
                members.add(key)
            else:
                members.discard(key)
        if (old and old.programs) is not (new and new.programs):
            _move_node_between_index_keys(self.lacking, key, old.lacking if old else (), new.lacking if new else ())
        if (old and old.start_failures) is not (new and new.start_failures):
            _move_node_between_index_keys(
                self.start_failures, key, _work_types_with_start_failures(old), _work_types_with_start_failures(new)
            )
        if (old and old.program_failures) is not (new and new.program_failures):
            _move_node_between_index_keys(
                self.program_failures, key, _list_failing_programs(old), _list_failing_programs(new)
            )
        if old is not None and new is not None and old.status is new.status:
            old_deadlines = (old.drain_deadline_ms, old.held_until_ms, old.gpu_drains, old.remove_at_ms)
            new_deadlines = (new.drain_deadline_ms, new.held_until_ms, new.gpu_drains, new.remove_at_ms)
            return old_deadlines != new_deadlines
        if old is not None:
            self.peers_by_status[old.status] -= 1
        if new is not None:
            self.peers_by_status[new.status] += 1
        return True

    def _update_labels(self, key: str, old: Peer | None, new: Peer | None) -> None:
        """Update the index of nodes by label, and the object store index that is derived from labels."""
        old_labels = set(old.facts.labels) if old is not None else set()
        new_labels = set(new.facts.labels) if new is not None else set()
        for index, prefix in ((self.labelled, ""), (self.store_nodes, STORE)):
            for label in sorted(label for label in new_labels ^ old_labels if label.startswith(prefix)):
                if label in new_labels:
                    index.setdefault(label, set()).add(key)
                    continue
                index[label].discard(key)
                if not index[label]:
                    del index[label]


def _work_types_with_start_failures(node: Peer | None) -> list[str]:
    if node is None:
        return []
    return [failures.work_type for failures in node.start_failures or ()]


def _list_failing_programs(node: Peer | None) -> list[str]:
    return [failures.program for failures in (node and node.program_failures) or ()]


def _move_node_between_index_keys[K](
    index: dict[K, set[str]], node: str, old_groups: Iterable[K], new_groups: Iterable[K]
) -> None:
    """Remove a node from some groups of an index and add it to others."""
    for name in old_groups:
        index[name].discard(node)
        if not index[name]:
            del index[name]
    for name in new_groups:
        index.setdefault(name, set()).add(node)
