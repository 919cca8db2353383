"""Asserts that files reach a safe place, and that the status and the alerts tell the truth about those that do not.

The rule accepts a late copy while a node with a slow link serves the file, because nodes do not know which holder is
fastest. It also accepts a copy that counts although its node is down, until the cluster has declared that node dead.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from statemachine.artifacts import shortfall
from statemachine.query_results import Alarm
from statemachine.schema.artifacts import LOSS_CURVES, TRAINING_STATE, Artifact
from statemachine.work.availability import is_artifact_unavailable
from statemachine.work.project_versions import PROJECT
from tests.simulation.cluster.disks import Disks
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import STORAGE, Machine
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World

#: The longest time for which a model may lack copies without an alert.
MAX_UNREPORTED_MS = 20 * MINUTE_MS
#: The longest time for which a file may stay only on its producer, although another place would accept it.
MAX_STRANDED_MS = 15 * MINUTE_MS


class CopiesOracle:
    def __init__(self, world: World, disks: Disks) -> None:
        self._world = world
        self._disks = disks
        #: The time since which each model has lacked copies without an alert.
        self._unreported_since_ms: dict[str, int] = {}
        #: The time since which each pair of a file and a place with room for it has existed.
        self._stranded_since_ms: dict[tuple[str, str], int] = {}
        self._storage_processes: list[tuple[str, int]] = []

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.COPIES, description)

    def check_alerts(self, alerts: Sequence[Alarm]) -> None:
        world = self._world
        members = [machine for machine in world.machines.values() if machine.name in world.state.peers]
        voters = [machine for machine in members if machine.role == "voter"]
        labelled = [machine for machine in members if STORAGE in machine.facts.labels]
        storage = labelled or voters
        exposed_files = self._list_files_without_durable_copies(storage)
        self._check_status(exposed_files)
        self._check_alert(exposed_files, storage, alerts)
        self._check_placement(exposed_files, [*labelled, *voters])

    def _list_files_without_durable_copies(self, storage: Sequence[Machine]) -> list[Artifact]:
        state = self._world.state
        disks = [machine.disk.files for machine in storage if self._may_cluster_know_disk(machine)]
        spare_copies = len(storage) - len(disks)
        complete_digests = set(state.artifacts).intersection(*disks)
        exposed_files = []
        for digest in sorted(state.artifacts.keys() - complete_digests):
            file = state.artifacts[digest]
            kind = "model" if file.kind in (TRAINING_STATE, PROJECT, LOSS_CURVES) else file.kind
            required_copies = min(state.artifact_rules.wanted(kind), len(storage))
            if spare_copies + sum(digest in disk for disk in disks) < required_copies:
                exposed_files.append(file)
        return exposed_files

    def _may_cluster_know_disk(self, machine: Machine) -> bool:
        """By the limit "The cluster learns of a node's changes with a delay", any other disk counts as complete."""
        peer = self._world.state.peers[machine.name]
        return peer.status == "dead" or (machine.is_reachable and peer.incarnation == machine.incarnation)

    def _check_status(self, exposed_files: Sequence[Artifact]) -> None:
        """`artifacts status` says `SYNCED` if the shortfall is empty."""
        if not exposed_files:
            return
        listed_digests = set(shortfall.measure_shortfall(self._world.state).digests)
        for file in exposed_files:
            is_lost_curve = file.kind == LOSS_CURVES and is_artifact_unavailable(self._world.state, file.digest)
            if file.digest not in listed_digests and not is_lost_curve:
                self._report(f"the status omits that the {file.kind} {file.digest[:12]} lacks durable copies")

    def _check_alert(
        self, exposed_files: Iterable[Artifact], storage: Iterable[Machine], alerts: Sequence[Alarm]
    ) -> None:
        world = self._world
        processes = [(machine.name, machine.incarnation) for machine in storage]
        # A storage node that has just started gets time to catch up.
        if processes != self._storage_processes or any(alert.kind == "under_replicated_models" for alert in alerts):
            self._unreported_since_ms.clear()
        self._storage_processes = processes
        models = (file.digest for file in exposed_files if file.digest in world.state.models and file.holders)
        self._unreported_since_ms = {model: self._unreported_since_ms.get(model, world.now_ms) for model in models}
        for model, since_ms in self._unreported_since_ms.items():
            if world.now_ms - since_ms > MAX_UNREPORTED_MS:
                self._report(f"the model {model[:12]} has lacked copies for too long without an alert")

    def _check_placement(self, exposed_files: Iterable[Artifact], places: Sequence[Machine]) -> None:
        world = self._world
        senders = [machine for machine in world.machines.values() if self._can_send_at_once(machine)]
        # "Nodes do not know which holder is fastest", so a download may come from any holder that accepts connections.
        slow_machines = (machine for machine in world.machines.values() if machine.link_bytes_per_s)
        slow_servers = {machine.name for machine in slow_machines if machine.is_reachable and not machine.is_behind_nat}
        stranded_files = [
            file
            for file in exposed_files
            if not any(file.digest in place.disk for place in places)
            and slow_servers.isdisjoint(file.holders)
            and any(sender.name in file.holders and file.digest in sender.disk.files for sender in senders)
        ]
        pairs = ((file.digest, place.name) for file in stranded_files for place in places if self._accepts(place, file))
        self._stranded_since_ms = {pair: self._stranded_since_ms.get(pair, world.now_ms) for pair in pairs}
        for (digest, place), since_ms in self._stranded_since_ms.items():
            if world.now_ms - since_ms > MAX_STRANDED_MS:
                self._report(f"{digest[:12]} is on no storage node or voter, although {place} has room for it")

    def _can_send_at_once(self, machine: Machine) -> bool:
        return machine.is_reachable and not machine.link_bytes_per_s

    def _accepts(self, place: Machine, file: Artifact) -> bool:
        # A node rounds the free space in its reports down.
        has_room = self._disks.measure_room_bytes(place) >= 1.1 * self._world.get_file_size(file.digest) + 2**21
        return has_room and place.is_reachable and not place.disk.is_low
