"""The storage service of each node: uploads, the replication plan, spare games, prefetching, listings and orphans."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence

from executors.agent.artifacts.cluster_files import build_artifact_metadata_by_digest
from executors.agent.artifacts.optional_copies import QUOTA_FRACTION
from executors.agent.artifacts.orphans import build_orphaned_states_report
from executors.agent.artifacts.output_fetches import _find_outputs_sent_to
from executors.agent.artifacts.prefetch import list_games_to_prefetch, list_models_to_prefetch
from executors.storage.batches import is_small_file
from executors.storage.metadata import ArtifactMetadata
from statemachine.artifacts import last_copies, replication
from statemachine.commands import Command
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.commands.orphans import ReportOrphans
from statemachine.schema.peers import Peer
from statemachine.work.availability import reachable_holders
from tests.simulation.cluster.disks import Disks
from tests.simulation.cluster.machines import Machine
from tests.simulation.cluster.network import Delivery, Network
from tests.simulation.cluster.transfers import Transfers
from tests.simulation.cluster.world import World

#: Artifacts per replication plan. Few, so that a plan has several pages.
PLAN_ROWS = 40
#: Minutes between two listings of a store, as `artifacts.manifest_age_ms`.
LISTING_MINUTES = 5
#: Minutes between two prefetches. A real node checks more often, which would only slow the simulation down.
PREFETCH_MINUTES = 4


class Storage:
    def __init__(self, world: World, loop: asyncio.AbstractEventLoop) -> None:
        self._world = world
        self.disks = Disks(world)
        self.network = Network(world, self.disks)
        self.transfers = Transfers(world, self.network, loop)
        #: The incarnation of each node at its last listing.
        self._listed_incarnations: dict[str, int] = {}

    def store(self, machine: Machine, digests: Iterable[str]) -> None:
        for digest in digests:
            self._world.store_file(machine, digest)

    def upload(self, source: Machine, digest: str, targets: Sequence[Peer]) -> bool:
        """Send a file to the first target that accepts it, and return whether it has arrived.

        On a slow link, the replication plan completes the upload.
        """
        for target in filter(None, (self._world.machines.get(peer.peer) for peer in targets)):
            delivery = self.transfers.upload(digest, source, target)
            if delivery in (Delivery.ARRIVED, Delivery.UNDER_WAY):
                return delivery is Delivery.ARRIVED
        return False

    def upload_to_durable_node(self, source: Machine, digest: str) -> bool:
        targets = last_copies.list_permanent_nodes_to_upload_to(self._world.state, digest)
        return self.upload(source, digest, [peer for peer in targets if peer.peer != source.name])

    def run_services(self, machines: Sequence[Machine]) -> None:
        """Run the storage tasks that are due on the nodes that are connected to the cluster."""
        if self._world.is_due_every(minutes=2):
            self._replicate({machine.name: machine for machine in machines})
        self.transfers.step({machine.name: machine for machine in machines})
        if self._world.is_due_every(PREFETCH_MINUTES):
            self._fetch_spare_games()
            for machine in machines:
                self._prefetch(machine)
        for machine in machines:
            has_restarted = self._listed_incarnations.get(machine.name) != machine.incarnation
            if has_restarted or self._world.is_due_every(LISTING_MINUTES):
                self._list_store(machine)
                # A node may notice a registration late, after retention has run.
                self._restore_listed_orphans(machine)
                self.disks.release_cached_old_files(machine)
            self._report_new_files(machine)
            self.disks.evict_if_due(machine)
            self._report_orphans(machine)

    def _replicate(self, connected: Mapping[str, Machine]) -> None:
        offset = 0
        while True:
            plan = replication.plan_copies(self._world.state, offset, PLAN_ROWS)
            started_digests = {copy.digest for copy in plan.copies if self._start_copy(copy, connected)}
            for copy in plan.fallbacks:
                if copy.digest not in started_digests:
                    self._start_copy(copy, connected)
            offset = plan.next
            if not offset:
                return

    def _start_copy(self, copy: replication.PlannedCopy, connected: Mapping[str, Machine]) -> bool:
        """Like a real node, plan a large copy again, because the earlier copies may have used the room of a quota."""
        target = connected.get(copy.target)
        if target is not None and target.quota_bytes and not is_small_file(copy.size_bytes):
            self._report_new_files(target)
            plan = replication.plan_copies_of_files(self._world.state, [copy.digest])
            if all(planned.target != copy.target for planned in (*plan.copies, *plan.fallbacks)):
                return False
        return self.transfers.start_copy(copy)

    def _fetch_spare_games(self) -> None:
        state = self._world.state
        for copy in replication.plan_spare_copies(state, state.artifacts):
            if self._fetch_optional_file(self._world.machines[copy.target], copy.digest):
                self._world.event_counts["spare copy"] += 1

    def _prefetch(self, machine: Machine) -> None:
        digests, _ = list_games_to_prefetch(self._world.state, machine.name, {})
        for digest in digests:
            if self._fetch_optional_file(machine, digest):
                self._world.event_counts["prefetch"] += 1
        for digest in list_models_to_prefetch(self._world.state, machine.name):
            if self._fetch_optional_file(machine, digest):
                self._world.event_counts["prefetch"] += 1

    def _fetch_optional_file(self, machine: Machine, digest: str) -> bool:
        """Download a missing file if it fits without an eviction. Return whether the file has arrived."""
        # An optional file keeps a margin above the low-disk threshold, which a filled disk lacks.
        if machine.disk.capacity_bytes is not None or digest in machine.disk.files:
            return False
        limit_bytes = machine.quota_bytes * QUOTA_FRACTION - self._world.get_file_size(digest)
        if machine.quota_bytes and self.disks.measure_used_bytes(machine) > limit_bytes:
            return False
        state = self._world.state
        download = self.network.find_download(digest, reachable_holders(state, state.artifacts[digest]), machine)
        return download is not None and self.network.send(download) is Delivery.ARRIVED

    def _list_store(self, machine: Machine) -> None:
        """Report missing files, delete this cluster's unlisted files, and set those of an earlier cluster aside."""
        cluster, disk = self._world.cluster, machine.disk
        self._listed_incarnations[machine.name] = machine.incarnation
        pinned_digests, _ = _find_outputs_sent_to(machine.name, cluster.state)
        pinned_digests.update(output.digest for result in disk.results.values() for output in result.outputs)
        for digest, metadata in list(disk.files.items()):
            if digest in cluster.state.artifacts:
                disk.files[digest] = self._describe_file(digest)
                continue
            if digest in pinned_digests:
                continue
            del disk.files[digest]
            if metadata.cluster_id != cluster.cluster_id:
                disk.orphans[digest] = metadata
        missing = self._held_digests(machine) - disk.files.keys()
        self._propose([DropHolder(digest, machine.name) for digest in sorted(missing)])

    def _describe_file(self, digest: str) -> ArtifactMetadata:
        cluster = self._world.cluster
        return build_artifact_metadata_by_digest(cluster.cluster_id, [digest], cluster.state)[digest]

    def _restore_listed_orphans(self, machine: Machine) -> None:
        for digest in sorted(machine.disk.orphans.keys() & self._world.state.artifacts.keys()):
            del machine.disk.orphans[digest]
            machine.disk.files[digest] = self._describe_file(digest)

    def _report_new_files(self, machine: Machine) -> None:
        artifacts, files = self._world.state.artifacts, machine.disk.files
        for digest, metadata in files.items():
            if metadata.artifact is None and digest in artifacts:
                files[digest] = self._describe_file(digest)
        unreported = files.keys() - self._held_digests(machine)
        self._propose([AddHolder(digest, machine.name) for digest in sorted(unreported) if digest in artifacts])

    def _report_orphans(self, machine: Machine) -> None:
        counts = {machine.name: len(machine.disk.orphans)} if machine.disk.orphans else {}
        if (self._world.state.peers[machine.name].orphans or {}) != counts:
            self._propose([ReportOrphans(machine.name, counts)])
        if report := build_orphaned_states_report(self._world.state, machine.name, machine.disk.orphans.values()):
            self._propose([report])

    def _held_digests(self, machine: Machine) -> set[str]:
        return self._world.state.index.digests_by_holder.get(machine.name, set())

    def _propose(self, commands: list[Command]) -> None:
        if commands:
            self._world.cluster.apply(*commands)
