"""Asserts that old games and models are deleted for a documented reason, and whenever there is one."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

from statemachine.artifacts.needs import FileNeeds
from statemachine.commands import Command
from statemachine.commands.artifacts import ForgetArtifact
from statemachine.commands.jobs import CompleteJob
from statemachine.feature_levels import MANUAL_PROMOTIONS, OLD_FILES, OLD_UNPROMOTED_MODELS
from statemachine.models.rejections import was_skipped
from statemachine.schema.artifacts import Artifact
from tests.simulation.cluster.disks import MARGIN_BYTES, Disks
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import STORAGE, Machine
from tests.simulation.cluster.old_file_limits import DOCUMENTED_LIMITS
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World

#: The documented share of its quota within which a node has room.
QUOTA_SHARE = 0.8
#: The copies on storage nodes that each kind of old file has by default.
REQUIRED_COPIES = {"games": 1, "model": 2}
#: The time for which a recovered file is protected.
RECOVERED_LIFETIME_MS = 10 * MINUTE_MS
#: The time in which retention or a node must have deleted an old file.
MAX_DELAY_MS = 15 * MINUTE_MS
#: Outages can make a node fetch and release a copy a few times. A loop does so at every listing.
MAX_RELEASES, RELEASE_PERIOD_MS = 4, 40 * MINUTE_MS


class OldFileOracle:
    def __init__(self, world: World, disks: Disks) -> None:
        self._world = world
        self._disks = disks
        self.limits = DOCUMENTED_LIMITS
        self._played_digests: set[str] = set()
        #: The times at which a node released its copy of an old file, by node and digest.
        self._released_at_ms: dict[tuple[str, str], list[int]] = {}
        #: The time since which each shortcoming has lasted, by its description.
        self._lasting_since_ms: dict[str, int] = {}
        world.cluster.observers.append(self._observe_command)
        world.cluster.decision_observers.append(self._observe_decision)
        disks.expiry_observers.append(self._observe_expiry_for_space)
        disks.eviction_observers.append(self._observe_eviction)

    def observe_restore(self) -> None:
        self._lasting_since_ms.clear()

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.OLD_FILES, description)

    def _observe_command(self, command: Command) -> None:
        if isinstance(command, CompleteJob):
            self._played_digests.update(file.digest for file in command.outputs if file.kind == "games")

    # --- The files ----------------------------------------------------------------------------------

    def _is_paid_file(self, digest: str) -> bool:
        """Return whether a file is played games, or a trained model that is not the champion. These become old."""
        state = self._world.state
        model, file = state.models.get(digest), state.artifacts.get(digest)
        is_trained = model is not None and file is not None and bool(file.job)
        return digest in self._played_digests or (is_trained and state.models[digest].status != "champion")

    def _is_unpromoted(self, file: Artifact) -> bool:
        return file.kind == "model" and self._world.state.models[file.digest].status != "former"

    def _rank(self, file: Artifact) -> tuple[bool, int]:
        """Return a file's position in the documented order of deletion."""
        return not self._is_unpromoted(file), file.seq

    def _list_paid_files(self) -> list[Artifact]:
        return [file for file in self._world.state.artifacts.values() if self._is_paid_file(file.digest)]

    def _list_old_files(self) -> list[Artifact]:
        """Return the files that may be deleted for certain. The rule `files` checks which files are needed."""
        state = self._world.state
        needs, configs = FileNeeds(state), state.configs()
        files = (file for file in self._list_paid_files() if file.config in configs)
        settled_files = (file for file in files if state.now_ms - file.created_at_ms >= RECOVERED_LIFETIME_MS)
        # Played games that the cluster takes for an import would be kept without a limit.
        unneeded = [
            file for file in settled_files if (file.kind == "games" and not file.job) or not needs.is_needed(file)
        ]
        unpromoted = [file for file in unneeded if self._is_unpromoted(file)]
        return [file for file in unneeded if not self._is_unpromoted(file)] + self._omit_latest_models(unpromoted)

    def _omit_latest_models(self, files: list[Artifact]) -> list[Artifact]:
        """Return the rejected and skipped models beyond the latest `rejected_models` of each kind and config."""
        state = self._world.state
        if not state.cluster.was_created_with(MANUAL_PROMOTIONS) and not state.controller("promotion").enabled:
            return []
        counts: Counter[tuple[str, bool]] = Counter()
        old_files = []
        for model in sorted((state.models[file.digest] for file in files), key=lambda model: -model.seq):
            if model.status == "rejected":
                counts[group := (model.config, was_skipped(model))] += 1
                if counts[group] > state.retention.rejected_models:
                    old_files.append(state.artifacts[model.digest])
        return old_files

    def _has_fixed_limit(self, file: Artifact) -> bool:
        state, level = self._world.state, OLD_FILES
        setting = "window_multiple" if file.kind == "games" else "former_models"
        if self._is_unpromoted(file):
            setting, level = "rejected_models", OLD_UNPROMOTED_MODELS
        is_lowered = getattr(state.retention, setting) < getattr(self.limits.default_retention, setting)
        return is_lowered or not state.cluster.supports(level)

    def _list_other_live_holders(self, machine: Machine, file: Artifact) -> list[Machine]:
        world = self._world
        holders = (world.machines.get(name) for name in file.holders if name != machine.name)
        return [
            holder
            for holder in holders
            if holder is not None and holder.is_permanent and holder.is_reachable and file.digest in holder.disk.files
            if world.state.peers[holder.name].status == "alive" and not world.state.peers[holder.name].draining
        ]

    def _may_give_up(self, machine: Machine, file: Artifact) -> bool:
        is_store = any(store is machine for store in self._disks.list_stores())
        return machine.name in file.holders and (is_store or len(file.holders) == 1)

    def _has_enough_other_copies(self, machine: Machine, file: Artifact) -> bool:
        stores = {store.name for store in self._disks.list_stores()}
        copies = sum(holder.name in stores for holder in self._list_other_live_holders(machine, file))
        return copies >= REQUIRED_COPIES[file.kind]

    # --- Each deletion has a reason -----------------------------------------------------------------

    def _observe_decision(self, controller: str, commands: Sequence[Command]) -> None:
        digests = [command.digest for command in commands if isinstance(command, ForgetArtifact)]
        for digest in filter(self._is_paid_file, digests):
            file = self._world.state.artifacts[digest]
            if not self._has_fixed_limit(file):
                self._check_expiry_by_retention(file, digests)

    def _check_expiry_by_retention(self, file: Artifact, expiring_digests: list[str]) -> None:
        world, name = self._world, f"the {file.kind} file {file.digest[:12]}"
        newer_files = [other for other in self._list_paid_files() if self._rank(other) >= self._rank(file)]
        exceeds_files = sum(other.kind == file.kind for other in newer_files) > self.limits.get_max_files(file.kind)
        exceeds_bytes = sum(other.size_bytes for other in newer_files) > self.limits.size_bytes
        if not file.holders:
            for machine in world.machines.values():
                copy = machine.disk.files.get(file.digest)
                # The files of an earlier cluster become orphans, which no node deletes.
                is_doomed = copy is not None and copy.cluster_id == world.cluster.cluster_id
                if is_doomed and STORAGE in machine.facts.labels and not exceeds_files and not exceeds_bytes:
                    self._report(f"retention deletes {name} as lost, although it is on {machine.name}")
            return
        if not exceeds_files and not exceeds_bytes:
            self._report(f"retention deletes {name} within the limits {self.limits}")
        world.event_counts["old file beyond a limit"] += 1
        for other in self._list_old_files():
            is_earlier = other.kind == file.kind and self._rank(other) < self._rank(file)
            if is_earlier and other.digest not in expiring_digests:
                self._report(f"retention deletes {name} before the older {other.digest[:12]}")

    def _observe_expiry_for_space(self, machine: Machine, digest: str, arriving_bytes: int) -> None:
        file = self._world.state.artifacts[digest]
        action = f"{machine.name} gives up the {file.kind} file {digest[:12]}"
        if not self._is_paid_file(digest):
            self._report(f"{action}, which is neither played games nor a trained model")
        elif not self._lacks_room(machine, arriving_bytes):
            self._report(f"{action}, although the node has room")
        elif not self._may_give_up(machine, file):
            self._report(f"{action}, although the node is no store and {file.holders} have the file")
        elif self._has_enough_other_copies(machine, file):
            self._report(f"{action}, although other storage nodes have its copies")
        for other in self._list_old_files():
            # A store gives up a file instead of its copy only if the other stores lack copies.
            is_candidate = self._may_give_up(machine, other) and not self._has_enough_other_copies(machine, other)
            is_supported = not self._is_unpromoted(other) or self._world.state.cluster.supports(OLD_UNPROMOTED_MODELS)
            is_earlier = is_supported and self._rank(other) < self._rank(file)
            if is_earlier and is_candidate and not self._is_listed_on_other_store(machine, other):
                self._report(f"{action} before the older {other.digest[:12]}")

    def _is_listed_on_other_store(self, machine: Machine, file: Artifact) -> bool:
        """The cluster learns of a node's changes with a delay, so it may rely on a copy that is gone."""
        copies = sum(store is not machine and store.name in file.holders for store in self._disks.list_stores())
        return copies >= REQUIRED_COPIES[file.kind]

    def _lacks_room(self, machine: Machine, arriving_bytes: int) -> bool:
        items = self._world.state.work.values()
        # A node's report of its free space is rounded down by up to an eighth.
        item_bytes = [item.spec.needs.disk_bytes * 9 // 8 for item in items if item.spec.needs and not item.job]
        if self._disks.measure_room_bytes(machine) < max(MARGIN_BYTES, arriving_bytes, *item_bytes):
            return True
        return 0 < machine.quota_bytes * QUOTA_SHARE < self._disks.measure_used_bytes(machine)

    def _observe_eviction(self, machine: Machine, digest: str) -> None:
        world = self._world
        # A node that lacks space may have to download a job's inputs again.
        is_short_of_space = machine.quota_bytes or machine.disk.capacity_bytes is not None
        if not self._is_paid_file(digest) or (is_short_of_space and machine.facts.cpu_slots):
            return
        times_ms = self._released_at_ms.setdefault((machine.name, digest), [])
        times_ms.append(world.now_ms)
        if sum(world.now_ms - time_ms < RELEASE_PERIOD_MS for time_ms in times_ms) > MAX_RELEASES:
            self._report(f"{machine.name} keeps receiving and releasing {digest[:12]}")

    # --- No old file stays without room -------------------------------------------------------------

    def check_stored_files(self) -> None:
        now_ms, files = self._world.now_ms, self._list_old_files()
        descriptions = [*self._find_files_beyond_limits(files), *self._find_files_on_full_nodes(files)]
        self._lasting_since_ms = {text: self._lasting_since_ms.get(text, now_ms) for text in descriptions}
        for description, since_ms in self._lasting_since_ms.items():
            if now_ms - since_ms > MAX_DELAY_MS:
                self._report(description)

    def _find_files_beyond_limits(self, files: list[Artifact]) -> Iterator[str]:
        counts: Counter[str] = Counter()
        size_bytes = 0
        for file in sorted(files, key=self._rank, reverse=True):
            if self._has_fixed_limit(file):
                yield f"the {file.kind} file {file.digest[:12]} stays beyond the limit of its setting"
                continue
            counts[file.kind] += 1
            max_files = self.limits.get_max_files(file.kind)
            if counts[file.kind] <= max_files:
                size_bytes += file.size_bytes
            if counts[file.kind] > max_files or size_bytes > self.limits.size_bytes:
                yield f"the {file.kind} file {file.digest[:12]} stays beyond the limits {self.limits}"

    def _find_files_on_full_nodes(self, files: list[Artifact]) -> Iterator[str]:
        for machine in self._world.machines.values():
            exceeds_quota = 0 < machine.quota_bytes < self._disks.measure_used_bytes(machine)
            if not machine.is_reachable or not (exceeds_quota or machine.disk.is_low):
                continue
            for file in files:
                if file.digest not in machine.disk.files:
                    continue
                if self._may_give_up(machine, file) or self._list_other_live_holders(machine, file):
                    yield f"{machine.name} lacks space, but keeps the old {file.kind} file {file.digest[:12]}"
