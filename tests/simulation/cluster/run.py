"""One run: hours of faults, then a recovery without faults, then a shutdown."""

from __future__ import annotations

import asyncio
import logging
import random
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from unittest.mock import patch

from ringrift_cluster.monitoring.alarms import collect_active_alarms
from statemachine.query_results import Alarm
from tests.simulation.cluster.administrator import Administrator
from tests.simulation.cluster.agents import Agents
from tests.simulation.cluster.cloud import OFFERED_GIB, Provider, Scaling
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.findings import Finding, Rule
from tests.simulation.cluster.growth import GrowthUser, has_growing_config
from tests.simulation.cluster.machines import Defect
from tests.simulation.cluster.oracle.alerts import AlertsOracle
from tests.simulation.cluster.oracle.champions import ChampionOracle
from tests.simulation.cluster.oracle.checkpoints import CheckpointOracle
from tests.simulation.cluster.oracle.command_runs import CommandOracle
from tests.simulation.cluster.oracle.conditions import ConditionsOracle
from tests.simulation.cluster.oracle.deletions import DeletionOracle
from tests.simulation.cluster.oracle.files import FileOracle
from tests.simulation.cluster.oracle.growth import GrowthOracle
from tests.simulation.cluster.oracle.leftovers import list_leftovers
from tests.simulation.cluster.oracle.pauses import PauseOracle
from tests.simulation.cluster.oracle.pilots import PilotOracle
from tests.simulation.cluster.oracle.progress import ProgressOracle
from tests.simulation.cluster.oracle.requirements import RequirementsOracle
from tests.simulation.cluster.oracle.retries import RetriesOracle
from tests.simulation.cluster.oracle.spending import SpendingOracle
from tests.simulation.cluster.oracle.training import TrainingOracle
from tests.simulation.cluster.oracle.verdicts import VerdictOracle
from tests.simulation.cluster.pauses import PausingUser
from tests.simulation.cluster.programs import Programs
from tests.simulation.cluster.scenario import CONFIGS, Scenario
from tests.simulation.cluster.storage import Storage
from tests.simulation.cluster.trials import TrialUser
from tests.simulation.cluster.units import HOUR_MS
from tests.simulation.cluster.users import Users
from tests.simulation.cluster.world import World
from tests.statemachine.invariants import check_indexes, check_rows

#: Lower values for the sizes at which the code for large clusters takes over, by module and name.
THRESHOLDS = {
    "statemachine.table_copies.LARGE_TABLE_ROWS": 1,
    "statemachine.table_copies.MAX_WRITES": 20,
    "statemachine.snapshot_format.FRAME_ROWS": 16,
    "statemachine.indexes.sorted_tuples._MAX_BLOCK_SIZE": 8,
    "statemachine.deletion.config_rows.PURGE_BATCH_ROWS": 10,
    "statemachine.machine.MAX_DEADLINES_PER_ENTRY": 3,
    "ringrift_cluster.controllers.training.train.MAX_FILES": 8,
    "ringrift_cluster.controllers.garbage_collection.MAX_EXPIRED": 15,
    "ringrift_cluster.scheduler.placement.MAX_PLACEMENTS": 6,
    "ringrift_cluster.scheduler.node_selection.MAX_TIED_NODES": 2,
}
#: The time without faults in which every config must produce a model, whatever the alerts say.
RECOVERY_HOURS = 3
#: The time after the shutdown in which every token, machine and test must end.
SHUTDOWN_HOURS = 5
#: The time after which a cluster that starts at the previous feature level is upgraded. Faults begin then.
UPGRADE_HOURS = 0.5


@dataclass(frozen=True, slots=True)
class Outcome:
    seed: int
    scenario: Scenario
    findings: list[Finding]
    #: The digest of everything that the cluster has applied.
    chain: str
    #: How often each fault, action and command happened.
    counts: Counter[str]


class Run:
    def __init__(self, seed: int, loop: asyncio.AbstractEventLoop, trace: Callable[[str], None] | None) -> None:
        rng = random.Random(seed)
        self.scenario = Scenario.draw(seed, rng)
        self.world = world = World(rng, self.scenario.first_level, trace)
        programs, storage = Programs(world), Storage(world)
        self._agents = Agents(world, storage, programs)
        self._provider = Provider(world, seed)
        self._pilots = PilotOracle(world, self._provider.queue)
        self._scaling = Scaling(world, self._provider, loop)
        training = TrainingOracle(world, programs)
        self._files = FileOracle(world, training)
        self._checkpoints = CheckpointOracle(world, self._agents.checkpoints)
        self._progress = ProgressOracle(world, training, CONFIGS)
        self._spending = SpendingOracle(world, self._provider)
        self._conditions = ConditionsOracle(world)
        self._champions = ChampionOracle(world)
        self._verdicts = VerdictOracle(world, programs)
        self._requirements = RequirementsOracle(world)
        self._deletions = DeletionOracle(world)
        self._trial_user = TrialUser(world)
        self._pauses = PauseOracle(world, CONFIGS)
        self._pausing_user = PausingUser(world)
        self._growth = GrowthOracle(world, programs)
        self._growth_user = GrowthUser(world, is_active=has_growing_config(seed))
        self._alerts = AlertsOracle(world)
        self._faults = Faults(world, self._agents)
        self._users = Users(world, storage)
        self._administrator = Administrator(world, storage, programs, training, self._spending)
        self._alert_kinds: set[str] = set()
        self._agents.start_observers.append(training.observe_start)
        retries = RetriesOracle(world)
        self._agents.start_observers.append(retries.observe_start)
        commands = CommandOracle(world)
        self._agents.start_observers.append(commands.observe_start)
        storage.eviction_observers.append(self._files.observe_eviction)
        self._provider.termination_observers += [self._files.observe_termination, self._spending.observe_termination]
        self._administrator.restore_observers += [
            training.observe_restore,
            self._files.observe_restore,
            self._checkpoints.observe_restore,
            self._champions.observe_restore,
            self._conditions.observe_restore,
            self._deletions.observe_restore,
            commands.observe_restore,
            retries.observe_restore,
            self._spending.observe_restore,
            self._pauses.observe_restore,
            self._pilots.restart_deadlines,
        ]

    def start_cluster(self) -> None:
        world, scenario = self.world, self.scenario
        world.machines.update((machine.name, machine) for machine in scenario.build_machines(world.rng))
        if scenario.defect is Defect.LACKS_OFFER:
            delivered = world.rng.choice(((1, OFFERED_GIB - 1.5), (0, 0)))
            self._provider.delivered_gpus, self._provider.delivered_gib = delivered
        self._administrator.upload_new_code()
        for command in scenario.build_settings():
            assert world.cluster.accepts(command), command
        self._run_until(UPGRADE_HOURS, lambda: False)
        self._administrator.raise_feature_level()
        self._pilots.restart_deadlines()

    def run_with_faults(self, hours: float) -> None:
        world = self.world
        self._agents.failure_chance = self.scenario.failure_chance
        self._provider.failure_chance = 0.03
        while world.now_ms < hours * HOUR_MS and not world.findings.by_rule:
            self._faults.inject_at_random()
            self._users.act_at_random()
            self._pausing_user.act_at_random()
            self._trial_user.act_at_random()
            self._growth_user.act_at_random()
            # Tests are short, so a code update would otherwise rarely fall within one.
            is_testing = any(plan.status == "running" for plan in world.state.plans.values())
            if world.is_due_at_random(mean_minutes=30 if is_testing else 240):
                self._administrator.upload_new_code()
            if world.is_due_every(minutes=120):
                self._administrator.back_up()
            if self.scenario.restores and world.is_due_at_random(12 * 60 / self.scenario.restores):
                self._administrator.restore()
                # The manual suggests importing games after a restore.
                world.schedule(world.rng.uniform(10, 40), self._users.import_games)
            self._step()

    def recover(self) -> None:
        """Stop the faults. Only the bad node stays, and it must not keep any config from training."""
        self._agents.failure_chance = self._provider.failure_chance = 0
        self._users.is_active = False
        self._pausing_user.remove_pauses_and_limits()
        self._growth_user.stop()
        self._faults.heal()
        self._administrator.undrain_nodes()
        healed_at_ms = self.world.now_ms
        self._run_until(RECOVERY_HOURS, lambda: not self._progress.list_configs_without_model(healed_at_ms))
        if self.world.findings.by_rule:
            return
        for key in self._progress.list_configs_without_model(healed_at_ms):
            self._progress.report_no_model(key, f"in {RECOVERY_HOURS} hours without faults")

    def shut_down(self) -> None:
        self._administrator.shut_down()
        self._progress.stop()
        self._run_until(SHUTDOWN_HOURS, lambda: not any(list_leftovers(self.world)))
        leftovers = list(list_leftovers(self.world))
        if leftovers and not self.world.findings.by_rule:
            self.world.findings.report(Rule.LEFTOVERS, f"after {SHUTDOWN_HOURS} hours: {', '.join(leftovers)}")

    def _run_until(self, max_hours: float, is_done: Callable[[], bool]) -> None:
        end_ms = self.world.now_ms + max_hours * HOUR_MS
        while self.world.now_ms < end_ms and not is_done() and not self.world.findings.by_rule:
            self._step()

    def _step(self) -> None:
        world = self.world
        world.advance_clock()
        self._agents.step()
        world.cluster.run_controllers()
        self._scaling.step()
        self._files.check_step()
        self._checkpoints.check_step()
        self._conditions.check_step()
        self._verdicts.check_step()
        self._pauses.check_step()
        self._deletions.check_step()
        self._growth.check_step()
        self._pilots.check_step()
        if world.is_due_every(minutes=5):
            self._champions.check_periods()
            self._requirements.check_pending_items()
            self._handle_alerts(collect_active_alarms(world.state))
        if world.is_due_every(minutes=40):
            self._users.correct_training_needs()
        if world.is_due_at_random(mean_minutes=45):
            world.cluster.restart_follower()
        if world.is_due_every(minutes=180):
            check_rows(world.state)
            check_indexes(world.state)

    def _handle_alerts(self, alerts: tuple[Alarm, ...]) -> None:
        for alert in alerts:
            if alert.kind not in self._alert_kinds:
                self.world.record_event(f"alert {alert.kind}", alert.sentence)
        self._alert_kinds = {alert.kind for alert in alerts}
        self._progress.check_alerts(alerts)
        self._spending.check_alerts(alerts)
        self._pilots.check_alerts(alerts)
        self._administrator.respond_to_alerts(alerts)


def simulate(seed: int, hours: float, trace: Callable[[str], None] | None = None) -> Outcome:
    """Run one seed, with faults for `hours`. The run stops at the first step that violates an assertion."""
    with _adapt_product(seed), closing(asyncio.new_event_loop()) as loop:
        run = Run(seed, loop, trace)
        world = run.world
        try:
            run.start_cluster()
            run.run_with_faults(hours)
            for phase in (run.recover, run.shut_down):
                if not world.findings.by_rule:
                    world.record_event(phase.__name__)
                    phase()
        except Exception:  # noqa: BLE001 - any failure of a controller or an invariant is a finding of this seed
            world.findings.report(Rule.CONSISTENCY, traceback.format_exc())
    counts = world.event_counts | world.cluster.accepted
    return Outcome(seed, run.scenario, [*world.findings.by_rule.values()], world.cluster.machine.chain.hex(), counts)


@contextmanager
def _adapt_product(seed: int) -> Iterator[None]:
    """Lower the size thresholds, seed the autoscaler's secrets and silence its log."""
    secrets = random.Random(seed)
    with ExitStack() as stack:
        for name, value in THRESHOLDS.items():
            stack.enter_context(patch(name, value))
        stack.enter_context(
            patch("ringrift_cluster.autoscaler.execution.generate_secret", lambda: secrets.randbytes(32).hex())
        )
        stack.enter_context(patch.object(logging.getLogger("ringrift.scaling"), "disabled", True))
        yield
