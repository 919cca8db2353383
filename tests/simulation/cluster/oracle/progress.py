"""Asserts that the line of every config keeps growing, unless it needs an operator or lacks a suitable machine."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from statemachine.accounting.pause_limits import has_trained_last_generation
from statemachine.commands import Command
from statemachine.commands.artifacts import RemoveArtifacts
from statemachine.commands.branches import TakeOverBranch
from statemachine.commands.jobs import FailJob
from statemachine.commands.orphans import RegisterOrphan
from statemachine.commands.peers import RecordHeartbeats
from statemachine.commands.work import CancelWork
from statemachine.origins import is_stage_item
from statemachine.query_results import Alarm
from statemachine.schema.jobs import Job
from statemachine.schema.work import OPEN_WORK
from tests.simulation.cluster.checkpoints import LOAD_ERROR
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.oracle.excuses import can_nodes_run_item, is_healthy_gpu_node, needs_operator
from tests.simulation.cluster.oracle.training import TrainingOracle
from tests.simulation.cluster.scenario import PROJECT
from tests.simulation.cluster.trainers import USUAL_MINUTES
from tests.simulation.cluster.units import HOUR_MS, MINUTE_MS
from tests.simulation.cluster.world import World

#: The longest time without a model, for a config that competes for a few GPUs. The `recovery` rule bounds its stops.
MAX_SILENCE_MS = 3 * HOUR_MS
#: An automatic generation has about two hours of self-play, and self-play continues while that generation trains.
MAX_PLAYING_MS = 150 * MINUTE_MS
CHECK_INTERVAL_MS = 5 * MINUTE_MS
#: An attempt that cannot load a torn checkpoint returns its item to the queue, where the item waits for GPUs again.
FAILED_LOAD_MS = 15 * MINUTE_MS
#: The time in which a running node must notice that its orphan has been registered.
MAX_REGISTRATION_MS = 10 * MINUTE_MS


class ProgressOracle:
    def __init__(self, world: World, training: TrainingOracle) -> None:
        self._world = world
        self._training = training
        self._explained_at_ms: dict[str, int] = {}
        #: When each orphan was first registered, by digest, node and incarnation of the node.
        self._registered_at_ms: dict[tuple[str, str, int], int] = {}
        #: The time for which each config has played since its last model, as if it had its share of the GPUs.
        self._played_ms: Counter[str] = Counter()
        #: The true duration of each config's longest training job since its last model.
        self._training_ms: Counter[str] = Counter()
        #: The time for which all these jobs have run. A fault can make a job repeat the work of an earlier attempt.
        self._attempts_ms: Counter[str] = Counter()
        #: The time for which each config has had no GPU since its last model, weighted by the GPUs of other trainers.
        self._displaced_ms: Counter[str] = Counter()
        #: How often each config's training has failed to load a torn checkpoint since its last model.
        self._failed_loads: Counter[str] = Counter()
        #: The configs that have had several branches at once since their last model.
        self._slowed_by_branches: set[str] = set()
        #: The selected code version of each config that has reached its generation limit.
        self._versions_at_limit: dict[str, str] = {}
        world.cluster.observers.append(self._check_registration)
        world.cluster.observers.append(self._forget_registrations_of_cut_off_nodes)
        world.cluster.observers.append(self._observe_cancellation)
        world.cluster.observers.append(self._observe_failed_load)
        world.cluster.observers.append(self._observe_branch_promotion)
        training.head_observers.append(self._observe_head)

    def observe_start(self, job: Job) -> None:
        if job.work_type == "training" and is_stage_item(self._world.state.work[job.work]):
            duration_ms = self._world.machines[job.peer].processes[job.job].total_ms
            self._training_ms[job.config] = max(self._training_ms[job.config], duration_ms)

    def _observe_head(self, key: str, _model: str) -> None:
        del self._played_ms[key], self._training_ms[key], self._attempts_ms[key], self._displaced_ms[key]
        del self._failed_loads[key]
        self._slowed_by_branches.discard(key)

    def _observe_failed_load(self, command: Command) -> None:
        if isinstance(command, FailJob) and command.error == LOAD_ERROR:
            job = self._world.state.jobs[command.job]
            self._failed_loads[job.config] += is_stage_item(self._world.state.work[job.work])

    def _observe_cancellation(self, command: Command) -> None:
        """A user who cancels a training item that has started discards its progress."""
        if not isinstance(command, CancelWork) or not self._world.is_serving_user:
            return
        item = self._world.state.work[command.work]
        has_trained = item.spec.work_type == "training" and is_stage_item(item) and item.grants
        if has_trained and item.spec.config in self._explained_at_ms:
            self.expect_models(item.spec.config)

    def _observe_branch_promotion(self, command: Command) -> None:
        """The parent has shared its machines with the branch, and now continues that branch's training."""
        if not isinstance(command, TakeOverBranch):
            return
        parent = self._world.state.branches[command.branch].spec.parent
        if parent in self._explained_at_ms:
            self.expect_models(parent)

    def expect_models(self, key: str) -> None:
        self._explained_at_ms[key] = self._world.now_ms

    def list_expected_configs(self) -> list[str]:
        return list(self._explained_at_ms)

    def _check_registration(self, command: Command) -> None:
        """Report an orphan that must be registered again although its node has been running since the first time."""
        if isinstance(command, RemoveArtifacts):
            registrations = self._registered_at_ms.items()
            self._registered_at_ms = {key: at_ms for key, at_ms in registrations if key[0] not in command.digests}
        if not isinstance(command, RegisterOrphan):
            return
        now_ms = self._world.now_ms
        for node in command.holders:
            key = command.digest, node, self._world.machines[node].incarnation
            if now_ms - self._registered_at_ms.setdefault(key, now_ms) > MAX_REGISTRATION_MS:
                self._world.findings.report(Rule.PROGRESS, f"{command.digest[:12]} is still an orphan on {node}")

    def _forget_registrations_of_cut_off_nodes(self, command: Command) -> None:
        """A node that is frozen or disconnected cannot notice a registration before retention deletes the file."""
        if not isinstance(command, RecordHeartbeats):
            return
        cut_off_nodes = {name for name, machine in self._world.machines.items() if machine.is_cut_off}
        for key, registered_at_ms in list(self._registered_at_ms.items()):
            is_recent = self._world.now_ms - registered_at_ms <= MAX_REGISTRATION_MS
            if is_recent and key[1] in cut_off_nodes:
                del self._registered_at_ms[key]

    def check_alerts(self, alerts: Sequence[Alarm]) -> None:
        now_ms = self._world.now_ms
        for key in self._explained_at_ms:
            has_limit_event = self._observe_generation_limit(key)
            if has_limit_event or key in self._world.state.paused_configs or needs_operator(self._world, alerts, key):
                self._explained_at_ms[key] = now_ms
            self._played_ms[key] += int(CHECK_INTERVAL_MS * self._measure_use_of_share(key))
            self._attempts_ms[key] += CHECK_INTERVAL_MS * self._is_training(key)
            self._displaced_ms[key] += int(CHECK_INTERVAL_MS * self._measure_displacement(key))
            if self._has_several_branches(key):
                self._slowed_by_branches.add(key)
            excused_at_ms = max(self._explained_at_ms[key], self._training.overtaken_at_ms.get(key, 0))
            silent_since_ms = max(excused_at_ms, self._training.trained_at_ms.get(key, 0))
            if self._lacks_machine(key):
                silent_since_ms = self._explained_at_ms[key] = min(silent_since_ms + CHECK_INTERVAL_MS, now_ms)
            silent_ms = now_ms - silent_since_ms
            if silent_ms > MAX_SILENCE_MS and silent_ms > MAX_SILENCE_MS + self.compute_extra_ms(key):
                self.report_no_model(key, f"and no excuse for {silent_ms // HOUR_MS} hours")

    def _observe_generation_limit(self, key: str) -> bool:
        """Return whether a generation limit was just reached or lifted, or new code restarts the last model's tests."""
        state = self._world.state
        earlier_version = self._versions_at_limit.pop(key, None)
        if not has_trained_last_generation(state, key):
            return earlier_version is not None
        self._versions_at_limit[key] = state.project(PROJECT).selected
        return self._versions_at_limit[key] != earlier_version

    def _is_training(self, key: str) -> bool:
        state = self._world.state
        names = (name for machine in self._world.machines.values() for name in machine.processes)
        jobs = (job for job in map(state.jobs.get, names) if job and (job.config, job.work_type) == (key, "training"))
        return any(is_stage_item(state.work[job.work]) for job in jobs)

    def _measure_displacement(self, key: str) -> float:
        """Return the part of the GPU nodes that train other configs, while a config's self-play waits without a job."""
        state = self._world.state
        selfplay = state.index.group("selfplay", key)
        if selfplay is None or selfplay.live or not len(selfplay.queue):
            return 0
        nodes = [name for name in state.peers if is_healthy_gpu_node(self._world, name)]
        jobs = (job for name in nodes for job in map(state.jobs.get, self._world.machines[name].processes) if job)
        trainers = {job.peer for job in jobs if job.work_type == "training" and job.config != key}
        return len(trainers) / max(len(nodes), 1)

    def _measure_use_of_share(self, key: str) -> float:
        """Return the part of an equal share of the GPUs that really plays a config's games."""
        state = self._world.state
        machines = [machine for machine in self._world.machines.values() if machine.is_reachable]
        playing_speed = 0.0
        for machine in machines:
            jobs = filter(None, map(state.jobs.get, machine.processes))
            gpus = {gpu for job in jobs if (job.config, job.work_type) == (key, "selfplay") for gpu in job.gpus}
            playing_speed += machine.speed * len(gpus)
        fleet_speed = sum(machine.speed * len(machine.facts.gpus) for machine in machines)
        return min(playing_speed * len(self._explained_at_ms) / fleet_speed, 1) if playing_speed else 0

    def compute_extra_ms(self, key: str) -> int:
        """Return the time that a config truly needs beyond the usual limit."""
        training_ms = max(self._training_ms[key] - USUAL_MINUTES * MINUTE_MS, 0)
        if training_ms:
            training_ms = max(training_ms, self._attempts_ms[key] - USUAL_MINUTES * MINUTE_MS)
        training_ms += self._failed_loads[key] * FAILED_LOAD_MS
        own_ms = min(training_ms + MAX_SILENCE_MS * self._lacks_share_for_generation(key), MAX_SILENCE_MS)
        return own_ms + min(self._displaced_ms[key], 2 * MAX_SILENCE_MS)

    def _has_several_branches(self, key: str) -> bool:
        branches = self._world.state.index.branches.get(key, {}).values()
        return sum(not branch.finished_at_ms for branch in branches) >= 2

    def _lacks_share_for_generation(self, key: str) -> bool:
        """Return whether a config with a grown generation or several branches plays, but has had too little time."""
        state = self._world.state
        has_grown = state.configs()[key].training.games_between > state.stored_configs[key].training.games_between
        if not (has_grown or key in self._slowed_by_branches) or self._played_ms[key] > MAX_PLAYING_MS:
            return False
        if self._measure_use_of_share(key):
            return True
        files = (state.artifacts[digest] for _, digest in state.index.artifacts.get(("games", key), ()))
        return any(state.now_ms - file.created_at_ms < HOUR_MS for file in files)

    def stop(self) -> None:
        """Expect no more models, because self-play has been stopped."""
        self._explained_at_ms.clear()

    def list_configs_without_model(self, since_ms: int) -> list[str]:
        return [key for key in self._explained_at_ms if not self.has_model_since(key, since_ms)]

    def has_model_since(self, key: str, since_ms: int) -> bool:
        return self._training.trained_at_ms.get(key, 0) > since_ms

    def report_no_model(self, key: str, circumstances: str) -> None:
        items = (item for item in self._world.state.work.values() if item.spec.config == key)
        open_items = [f"{item.work} {item.status}" for item in items if item.status in OPEN_WORK]
        self._world.findings.report(Rule.PROGRESS, f"{key} has had no model {circumstances}; open: {open_items}")

    def _lacks_machine(self, key: str) -> bool:
        """Return whether the healthy nodes could not run an open stage of a config, even if they were idle."""
        world, state = self._world, self._world.state
        nodes = [name for name in state.peers if is_healthy_gpu_node(world, name)]
        items = (item for item in state.work.values() if item.spec.config == key and item.status in OPEN_WORK)
        return any(is_stage_item(item) and not can_nodes_run_item(world, nodes, item) for item in items)
