"""The administrator: uploads code, backs up and restores the cluster, and follows the advice of alerts."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from executors.storage.metadata import OrphanedCopy
from ringrift_cluster.cli.commands import orphan_survey
from ringrift_cluster.fleet.inventory import mark_for_termination
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.artifacts import RegisterArtifact, RemoveArtifacts
from statemachine.commands.branches import EndBranch
from statemachine.commands.models import PromoteModel, RollbackModel
from statemachine.commands.peers import DrainPeer, RemovePeer
from statemachine.commands.selfplay_nodes import ReadmitToSelfplay
from statemachine.feature_levels import VARIETY_CHECKS
from statemachine.machine import StateMachine
from statemachine.nodes.rentals import untracked_machines
from statemachine.query_results import Alarm
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.models import ModelStatus
from statemachine.settings import Machine
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.types import Evidence
from statemachine.work import project_versions
from statemachine.work.excluded_nodes import list_exclusions
from tests.simulation.cluster.oracle.spending import SpendingOracle
from tests.simulation.cluster.programs import GROWING_CONFIG, Programs
from tests.simulation.cluster.scenario import CONFIGS, PROJECT
from tests.simulation.cluster.storage import Storage
from tests.simulation.cluster.strengths import Weights
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.upgrades import set_upgrade_hold
from tests.simulation.cluster.world import SMALL_FILE_BYTES, World
from tests.support.state_machine import change_setting, digest_of

REASON = "the administrator asked for it"
#: The time for which an alert is active before the administrator responds, and between two responses.
RESPONSE_MS = 40 * MINUTE_MS


class Administrator:
    def __init__(self, world: World, storage: Storage, programs: Programs, spending: SpendingOracle) -> None:
        self._world = world
        self._storage = storage
        self._programs = programs
        self._spending = spending
        self._backup: StateMachine | None = None
        self._is_shutting_down = False
        #: Called after each restore.
        self.restore_observers: list[Callable[[], None]] = []
        #: Called with the name of each machine whose files the administrator gives up.
        self.consent_observers: list[Callable[[str], None]] = []
        #: The time since which each kind of alert has been waiting for a response.
        self._waiting_since_ms: dict[str, int] = {}
        self._responses: dict[str, Callable[[], None]] = {
            "orphaned_files": self._register_orphans,
            "training_state_unavailable": self._give_up_lost_states,
            "unserved_champion": self._replace_lost_champions,
            "no_program": self._upload_lost_code,
            "unknown_machines": self._terminate_unknown_machines,
            "idle_machines": self._terminate_idle_machines,
            "deviating_nodes": self._repair_excluded_nodes,
            "upgrade_held": partial(set_upgrade_hold, world, is_held=False),
        }

    def _send(self, command: Command) -> bool:
        return self._world.request(command)

    def _upload(self, digest: str, kind: str, config: str = "") -> None:
        self._storage.store(self._world.machines["voter"], [digest])
        self._send(RegisterArtifact(digest, self._world.get_file_size(digest), kind, config, "voter"))

    # --- Routine work -------------------------------------------------------------------------------

    def upload_new_code(self) -> None:
        state = self._world.state
        version = ProjectVersion(digest_of(f"code {self._world.next_serial()}"))
        if state.cluster.supports(VARIETY_CHECKS):
            version = replace(version, has_varied_games=version.digest < "8")
        self._upload(version.digest, project_versions.PROJECT)
        project = state.project(PROJECT) or ProjectVersions((version,), version.digest)
        project = project_versions.add_and_select_version(project, version, project_versions.versions_in_use(state))
        self._send(change_setting(f"project/{PROJECT}", project))

    def back_up(self) -> None:
        self._backup = self._world.cluster.back_up()

    def restore(self) -> bool:
        """Restore the last backup, or return False if there is none. The nodes restart, and keep their disks."""
        if self._backup is None:
            return False
        self._world.record_event("restore", f"of the backup at {self._backup.state.now_ms // MINUTE_MS} min")
        self._world.cluster.restore(self._backup)
        self._backup = None
        for machine in self._world.machines.values():
            machine.disk.results.clear()
            if machine.is_on:
                machine.power_off()
                machine.power_on()
        for observe in self.restore_observers:
            observe()
        return True

    def finish_restore(self) -> None:
        """Follow the steps of the manual after a restore."""
        self._retire_destroyed_nodes()
        self._register_orphans()

    def undrain_nodes(self) -> None:
        for name, peer in self._world.state.peers.items():
            machine = self._world.machines.get(name)
            if peer.draining and machine is not None and machine.is_permanent:
                self._send(DrainPeer(name, False))

    def shut_down(self) -> None:
        """End all branches and stop self-play. Training, tests and rented machines must then end by themselves."""
        self._is_shutting_down = True
        state = self._world.state
        for key, config in list(state.stored_configs.items()):
            if key in state.branches:
                self._send(EndBranch(key, "cancelled", REASON))
            else:
                # Rating games run one at a time, so those of many champions can take longer than the shutdown.
                selfplay, gate = replace(config.selfplay, stock=0), replace(config.gate, rating_games=0)
                self._send(change_setting(f"config/{key}", replace(config, selfplay=selfplay, gate=gate)))

    # --- Responses to alerts ------------------------------------------------------------------------

    def respond_to_alerts(self, alerts: Sequence[Alarm]) -> None:
        now_ms = self._world.now_ms
        self._waiting_since_ms = {alert.kind: self._waiting_since_ms.get(alert.kind, now_ms) for alert in alerts}
        for kind, respond in self._responses.items():
            # An occasional baseline check ends this alert, so a late response might never come.
            delay_ms = 0 if self._is_shutting_down and kind == "idle_machines" else RESPONSE_MS
            if kind in self._waiting_since_ms and now_ms - self._waiting_since_ms[kind] >= delay_ms:
                del self._waiting_since_ms[kind]
                self._world.record_event("response", kind)
                respond()

    def _repair_excluded_nodes(self) -> None:
        for name in sorted({verdict.node for verdict in list_exclusions(self._world.state)}):
            if machine := self._world.machines.get(name):
                machine.game_defect = None
                self._send(ReadmitToSelfplay(name))

    def _retire_destroyed_nodes(self) -> None:
        for name in sorted(self._world.state.peers.keys() - self._world.machines.keys()):
            self._send(RemovePeer(name, REASON))

    def _register_orphans(self) -> None:
        """Run `artifacts register`, and the `models promote` commands that it prints."""
        world = self._world
        copies: dict[str, dict[str, OrphanedCopy]] = defaultdict(dict)
        for name, machine in world.machines.items():
            if machine.is_reachable and name in world.state.peers and world.state.peers[name].orphans:
                for digest, metadata in machine.disk.orphans.items():
                    copies[digest][name] = OrphanedCopy(digest, world.get_file_size(digest), 0, metadata)
        files = orphan_survey.select_files_to_register(map(orphan_survey.merge_orphan_copies, copies.values()))
        commands = orphan_survey.build_registration_commands(files)
        for command in commands:
            world.cluster.apply(command)
        for command in commands:
            if command.status is ModelStatus.CHAMPION:
                self._promote(command.config, command.digest)

    def _promote(self, config: str, model: str) -> bool:
        champion = queries.champion_digest(self._world.state, config)
        return champion != model and self._send(
            PromoteModel(config, model, champion, Evidence("operator", note=REASON))
        )

    def _give_up_lost_states(self) -> None:
        self._retire_destroyed_nodes()
        state = self._world.state
        for key in state.configs():
            digests = [digest for _, digest in state.index.artifacts.get((TRAINING_STATE, key), ())]
            for digest in digests:
                if not self._world.is_stored(digest):
                    self._send(RemoveArtifacts(REASON, (digest,)))

    def _replace_lost_champions(self) -> None:
        self._retire_destroyed_nodes()
        world = self._world
        for key in list(world.state.configs()):
            champion, *formers = queries.champion_history(world.state, key) or [""]
            champion = queries.champion_digest(world.state, key)
            if not champion or world.is_stored(champion):
                continue
            former = next((model for model in formers if world.is_stored(model) and model in world.state.artifacts), "")
            if key not in (*CONFIGS, GROWING_CONFIG):
                self._send(EndBranch(key, "cancelled", REASON))
            elif former:
                self._send(RollbackModel(key, former, champion, REASON))
            else:
                self._import_champion(key)

    def _import_champion(self, key: str) -> None:
        self._promote(key, self.import_model(key))

    def import_model(self, key: str, elo: int = 0, size_bytes: int = SMALL_FILE_BYTES) -> str:
        model = digest_of(f"imported model {self._world.next_serial()}")
        self._programs.weights[model] = Weights(elo)
        self._world.file_sizes[model] = size_bytes
        self._upload(model, "model", key)
        return model

    def choose_model(self) -> None:
        """Import a model for the gate to test, or promote an imported or a recent model."""
        world = self._world
        key = world.rng.choice(CONFIGS)
        champion = queries.champion_digest(world.state, key)
        if not champion:
            return
        if world.rng.random() < 0.4:
            _, model = world.rng.choice([*world.state.index.models[key]][-3:])
        else:
            model = self.import_model(key, self._programs.weights[champion].elo + world.rng.choice((-200, 200)))
        if world.rng.random() < 0.6:
            self._promote(key, model)

    def _upload_lost_code(self) -> None:
        project = self._world.state.project(PROJECT)
        if project is not None:
            self._upload(project.selected, project_versions.PROJECT)

    def _terminate_unknown_machines(self) -> None:
        state = self._world.state
        for name in untracked_machines(state.rentals, state.machines()):
            self._terminate(name)

    def _terminate_idle_machines(self) -> None:
        for name, machine in list(self._world.state.machines().items()):
            if machine.rented and not machine.rented.ending and not self._world.state.index.live_jobs_of(name):
                self._terminate(name)

    def _terminate(self, name: str) -> None:
        """Run `fleet terminate`."""
        machine = self._world.state.machines().get(name, Machine())
        peer = self._world.state.peers.get(name)
        is_dead = peer is not None and peer.status == "dead"
        marked_machine = mark_for_termination(machine, REASON, may_lose_files=is_dead)
        self._spending.requested_terminations.add(name)
        if is_dead:
            for observe in self.consent_observers:
                observe(name)
        self._send(change_setting(f"machine/{name}", marked_machine))
