"""Asserts that neither training nor results depend on one permanent machine, and that games get spare copies."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from statemachine.artifacts import shortfall
from statemachine.feature_levels import KEPT_RESULTS, SPARE_GAMES
from statemachine.query_results import Alarm
from statemachine.schema.artifacts import SWEEP_RESULTS
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import STORAGE, Machine
from tests.simulation.cluster.oracle.copies import MAX_STRANDED_MS, MAX_UNREPORTED_MS
from tests.simulation.cluster.oracle.old_files import QUOTA_SHARE
from tests.simulation.cluster.oracle.training import TrainingOracle
from tests.simulation.cluster.world import World


class SecondCopyOracle:
    def __init__(self, world: World, training: TrainingOracle) -> None:
        self._world = world
        self._training = training
        #: The time since which each shortcoming has lasted, by its description.
        self._lasting_since_ms: dict[str, int] = {}

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.COPIES, description)

    def observe_eviction(self, machine: Machine, digest: str) -> None:
        if not machine.is_permanent or len(self._list_keepers(digest)) > 2:
            return
        if purpose := self._collect_essential_files().get(digest):
            self._report(f"{machine.name} evicted the second copy of {digest[:12]}, which is {purpose}")

    def check_alerts(self, alerts: Sequence[Alarm]) -> None:
        now_ms = self._world.now_ms
        limits_ms = dict(self._find_files_on_one_machine(alerts))
        limits_ms.update(self._find_games_without_spare_copy())
        self._lasting_since_ms = {text: self._lasting_since_ms.get(text, now_ms) for text in limits_ms}
        for description, since_ms in self._lasting_since_ms.items():
            if now_ms - since_ms > limits_ms[description]:
                self._report(description)

    def _collect_essential_files(self) -> dict[str, str]:
        """Return the purpose of each listed file from which training continues, by digest."""
        state = self._world.state
        purposes = {project.selected: "the selected code" for project in state.projects().values()}
        for key in state.configs():
            if state.keeps_training_state(key):  # A user's item can store a state that the trainer never reads.
                purposes[self._training.find_newest_state(key)] = f"the newest training state of {key}"
            purposes[state.index.champions.get(key, "")] = f"the champion of {key}"
        return {digest: purpose for digest, purpose in purposes.items() if digest in state.artifacts}

    def _collect_results(self) -> dict[str, str]:
        state = self._world.state
        archives = state.index.artifacts.get((SWEEP_RESULTS, ""), ()) if state.cluster.supports(KEPT_RESULTS) else ()
        return {digest: "an archive of results" for _, digest in archives}

    def _list_permanent_members(self) -> list[Machine]:
        machines = self._world.machines.values()
        return [machine for machine in machines if machine.is_permanent and machine.name in self._world.state.peers]

    def _list_keepers(self, digest: str) -> list[Machine]:
        """Return the running permanent machines with a file, and the holders whose loss the cluster cannot know yet."""
        state = self._world.state
        return [
            machine
            for machine in self._list_permanent_members()
            if (machine.is_reachable and digest in machine.disk)
            or (machine.name in state.artifacts[digest].holders and state.peers[machine.name].status != "dead")
        ]

    def _find_files_on_one_machine(self, alerts: Sequence[Alarm]) -> Iterator[tuple[str, int]]:
        """Yield the description of each shortcoming, with the time for which it may last."""
        members = self._list_permanent_members()
        has_alert = any(alert.kind == "under_replicated_models" for alert in alerts)
        essential_files = self._collect_essential_files()
        for digest, purpose in (self._collect_results() | essential_files).items():
            keepers = self._list_keepers(digest)
            if len(keepers) != 1 or len(members) < 2:
                continue
            (keeper,) = keepers
            problem = f"{purpose}, {digest[:12]}, is only on {keeper.name}"
            if not has_alert and digest in essential_files:
                yield f"{problem} without an alert", MAX_UNREPORTED_MS
            # Nodes do not know the links, so the copy may go to any slow member, or come from any slow holder.
            holders = [machine for machine in self._world.machines.values() if digest in machine.disk.files]
            servers = [machine for machine in holders if machine.is_reachable and not machine.is_behind_nat]
            if any(machine.link_bytes_per_s for machine in (*members, *servers)) or not keeper.is_reachable:
                continue
            for machine in members:
                # A node makes room within its quota only for the files from which training continues.
                is_within_quota = digest in essential_files or self._has_spare_quota(machine, digest)
                if machine is not keeper and _has_ample_room(machine) and is_within_quota:
                    yield f"{problem}, although {machine.name} has room", MAX_STRANDED_MS

    def _has_spare_quota(self, machine: Machine, digest: str) -> bool:
        used_bytes = sum(map(self._world.get_file_size, (*machine.disk.files, digest)))
        return not machine.quota_bytes or used_bytes <= machine.quota_bytes * QUOTA_SHARE

    def _find_games_without_spare_copy(self) -> Iterator[tuple[str, int]]:
        state = self._world.state
        storage = [machine for machine in self._list_permanent_members() if STORAGE in machine.facts.labels]
        if self._world.cluster.first_level < SPARE_GAMES or len(storage) < 2:
            return
        if not all(_has_ample_room(machine) and not state.peers[machine.name].draining for machine in storage):
            return
        games = (file.digest for file in state.artifacts.values() if file.kind == "games")
        single_copies = [digest for digest in games if sum(digest in machine.disk for machine in storage) == 1]
        listed_digests = set(shortfall.measure_shortfall(state, single_copies).digests)
        for digest in single_copies:
            yield f"the games {digest[:12]} have no spare copy, although a storage node has room", MAX_STRANDED_MS
            if digest not in listed_digests:
                yield f"the status omits that the games {digest[:12]} lack a spare copy", 0


def _has_ample_room(machine: Machine) -> bool:
    return machine.is_reachable and machine.disk.capacity_bytes is None
