"""The simulated system and its oracle, which random runs and directed scenarios share."""

from __future__ import annotations

import asyncio
import logging
import math
import random
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.query_results import Alarm
from tests.simulation.cluster.administrator import Administrator
from tests.simulation.cluster.agents import Agents
from tests.simulation.cluster.cloud import Provider, Scaling
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.old_file_limits import OldFileLimits
from tests.simulation.cluster.oracle.ages import AgeOracle
from tests.simulation.cluster.oracle.alerts import AlertsOracle
from tests.simulation.cluster.oracle.announcements import AnnouncementOracle
from tests.simulation.cluster.oracle.champions import ChampionOracle
from tests.simulation.cluster.oracle.checkpoints import CheckpointOracle
from tests.simulation.cluster.oracle.command_runs import CommandOracle
from tests.simulation.cluster.oracle.conditions import ConditionsOracle
from tests.simulation.cluster.oracle.copies import CopiesOracle
from tests.simulation.cluster.oracle.deletions import DeletionOracle
from tests.simulation.cluster.oracle.deviations import DeviationOracle
from tests.simulation.cluster.oracle.experiments import observe_experiments
from tests.simulation.cluster.oracle.expiry import ExpiryOracle
from tests.simulation.cluster.oracle.files import FileOracle
from tests.simulation.cluster.oracle.finished_work import FinishedWorkOracle
from tests.simulation.cluster.oracle.growth import GrowthOracle
from tests.simulation.cluster.oracle.honest_nodes import HonestNodes
from tests.simulation.cluster.oracle.idleness import IdlenessOracle
from tests.simulation.cluster.oracle.imports import ImportOracle
from tests.simulation.cluster.oracle.job_costs import JobCostOracle
from tests.simulation.cluster.oracle.kept_results import KeptResultsOracle
from tests.simulation.cluster.oracle.learning import LearningOracle
from tests.simulation.cluster.oracle.leftovers import list_leftovers
from tests.simulation.cluster.oracle.loss_files import LossFileOracle
from tests.simulation.cluster.oracle.membership import MembershipOracle
from tests.simulation.cluster.oracle.memory_kills import MemoryKillOracle
from tests.simulation.cluster.oracle.old_files import OldFileOracle
from tests.simulation.cluster.oracle.outages import OutageOracle
from tests.simulation.cluster.oracle.pacing import PacingOracle
from tests.simulation.cluster.oracle.pauses import PauseOracle
from tests.simulation.cluster.oracle.pilots import PilotOracle
from tests.simulation.cluster.oracle.progress import ProgressOracle
from tests.simulation.cluster.oracle.promotions import PromotionOracle
from tests.simulation.cluster.oracle.rankings import RankingOracle
from tests.simulation.cluster.oracle.recovery import RecoveryOracle
from tests.simulation.cluster.oracle.replacements import ReplacementOracle
from tests.simulation.cluster.oracle.requirements import RequirementsOracle
from tests.simulation.cluster.oracle.results import ResultOracle
from tests.simulation.cluster.oracle.retries import RetriesOracle
from tests.simulation.cluster.oracle.retry_limits import RetryLimitOracle
from tests.simulation.cluster.oracle.search_depth import DepthOracle
from tests.simulation.cluster.oracle.second_copies import SecondCopyOracle
from tests.simulation.cluster.oracle.silent_jobs import check_silent_jobs
from tests.simulation.cluster.oracle.sizes import SizeOracle
from tests.simulation.cluster.oracle.spending import SpendingOracle
from tests.simulation.cluster.oracle.stalls import StallOracle, is_config_stall
from tests.simulation.cluster.oracle.stops import check_stopped_job
from tests.simulation.cluster.oracle.surplus import SurplusOracle
from tests.simulation.cluster.oracle.sweeps import SweepOracle
from tests.simulation.cluster.oracle.training import TrainingOracle
from tests.simulation.cluster.oracle.transfers import TransferOracle
from tests.simulation.cluster.oracle.unread_games import UnreadGamesOracle
from tests.simulation.cluster.oracle.upgrades import UpgradeOracle
from tests.simulation.cluster.oracle.verdicts import VerdictOracle
from tests.simulation.cluster.outputs import wait_for_next_step
from tests.simulation.cluster.programs import Programs
from tests.simulation.cluster.scenario import CONFIGS
from tests.simulation.cluster.storage import Storage
from tests.simulation.cluster.sweep_lines import WINDOW_MS
from tests.simulation.cluster.units import HOUR_MS
from tests.simulation.cluster.world import World
from tests.statemachine.invariants import check_indexes, check_rows
from tests.support.extensions import collect_all_alerts

#: Lower values for the sizes at which the code for large clusters takes over, by module and name.
THRESHOLDS = {
    "statemachine.table_copies.LARGE_TABLE_ROWS": 1,
    "statemachine.table_copies.MAX_WRITES": 20,
    "statemachine.snapshot_format.FRAME_ROWS": 16,
    "statemachine.indexes.sorted_tuples._MAX_BLOCK_SIZE": 8,
    "statemachine.deletion.config_rows.PURGE_BATCH_ROWS": 10,
    "statemachine.machine.MAX_DEADLINES_PER_ENTRY": 3,
    "ringrift_cluster.controllers.training.imported_games.MAX_FILES": 8,
    "ringrift_cluster.controllers.garbage_collection.MAX_EXPIRED": 15,
    "ringrift_cluster.scheduler.placement.MAX_PLACEMENTS": 6,
    "ringrift_cluster.scheduler.offer_cache.MAX_TIED_NODES": 2,
}
#: The time after the shutdown in which every token, machine and test must end.
SHUTDOWN_HOURS = 5
#: The time in which the nodes are upgraded, a hold is released, and the last pod of the previous release ends.
UPGRADE_HOURS = 3


class Simulation:
    def __init__(self, world: World, provider: Provider, loop: asyncio.AbstractEventLoop) -> None:
        self.world = world
        self.programs = programs = Programs(world)
        self.storage = storage = Storage(world, loop)
        self.agents = Agents(world, storage, programs)
        self.provider = provider
        self.pilots = PilotOracle(world, self.provider.queue)
        self._scaling = Scaling(world, self.provider, loop)
        training = TrainingOracle(world, programs)
        self._learning = LearningOracle(world, programs, training)
        unread_games = UnreadGamesOracle(world)
        sizes = SizeOracle(world, programs)
        depths = DepthOracle(world)
        self._loss_files = LossFileOracle(world)
        self._files = FileOracle(world, training, self._learning, unread_games)
        self._old_files = OldFileOracle(world, storage.disks)
        imports = ImportOracle(world)
        self._patches = ExitStack()
        self._checkpoints = CheckpointOracle(world, self.agents.checkpoints)
        self.progress = ProgressOracle(world, training)
        self._recovery = RecoveryOracle(world, self.progress)
        self._replacements = ReplacementOracle(world)
        self._membership = MembershipOracle(world)
        self._spending = SpendingOracle(world, self.provider)
        self._job_costs = JobCostOracle(world)
        self._conditions = ConditionsOracle(world)
        self._champions = ChampionOracle(world)
        self._honest_nodes = HonestNodes(world)
        self._verdicts = VerdictOracle(world, programs, self._honest_nodes)
        RankingOracle(world, programs, self._honest_nodes)
        self._requirements = RequirementsOracle(world)
        self._deletions = DeletionOracle(world)
        self._finished_work = FinishedWorkOracle(world)
        self._expiry = ExpiryOracle(world)
        self._pauses = PauseOracle(world, CONFIGS)
        self._growth = GrowthOracle(world, programs)
        observe_experiments(world)
        self._pacing = PacingOracle(world, training)
        self._idleness = IdlenessOracle(world)
        SurplusOracle(world)
        self._ages = AgeOracle(world)
        self._alerts = AlertsOracle(world)
        self._announcements = AnnouncementOracle(world)
        self._stalls = StallOracle(world)
        self._promotions = PromotionOracle(world)
        self._transfers = TransferOracle(world, storage.network, self.agents.inputs)
        self._copies = CopiesOracle(world, storage.disks)
        self._second_copies = SecondCopyOracle(world, training)
        self._results = ResultOracle(world, storage.disks, storage.network)
        self._upgrades = UpgradeOracle(world)
        self.administrator = Administrator(world, storage, programs, self._spending)
        self._alert_kinds: set[str] = set()
        self.agents.start_observers.append(training.observe_start)
        self.agents.start_observers.append(self._replacements.observe_start)
        retries = RetriesOracle(world)
        self.agents.start_observers.append(retries.observe_start)
        retry_limits = RetryLimitOracle(world)
        memory_kills = MemoryKillOracle(world, self.agents.checkpoints)
        self.agents.start_observers.append(memory_kills.observe_start)
        self.agents.kill_observers.append(memory_kills.observe_report)
        self._outages = OutageOracle(world)
        self.agents.start_observers.append(self._outages.observe_start)
        self.agents.offline_stop_observers.append(self._outages.observe_offline_stop)
        self.agents.recovery_observers.append(self._outages.observe_recovered_result)
        self.agents.discard_observers.append(self._outages.observe_discarded_result)
        self._deviations = DeviationOracle(world)
        self.agents.start_observers.append(self._deviations.observe_start)
        self._sweeps = SweepOracle(world, self.agents.lines)
        self._kept_results = KeptResultsOracle(world, storage.disks)
        commands = CommandOracle(world)
        self.agents.start_observers.append(commands.observe_start)
        self.agents.finish_observers.append(self._results.observe_finish)
        self.agents.stop_observers.append(partial(check_stopped_job, self.world))
        storage.disks.eviction_observers += [self._files.observe_eviction, self._second_copies.observe_eviction]
        self.provider.termination_observers += [self._files.observe_termination, self._spending.observe_termination]
        self.administrator.consent_observers.append(self._files.observe_consent)
        self.administrator.restore_observers += [
            training.observe_restore,
            self._ages.observe_restore,
            self._files.observe_restore,
            self._old_files.observe_restore,
            imports.observe_restore,
            self._checkpoints.observe_restore,
            self._champions.observe_restore,
            self._conditions.observe_restore,
            self._deletions.observe_restore,
            self._finished_work.observe_restore,
            self._kept_results.observe_restore,
            self._expiry.observe_restore,
            self._spending.observe_restore,
            self._pauses.observe_restore,
            self._pacing.observe_restore,
            self._idleness.observe_restore,
            self._learning.observe_restore,
            unread_games.observe_restore,
            sizes.observe_restore,
            retry_limits.observe_restore,
            depths.observe_restore,
            self._stalls.observe_restore,
            self._transfers.observe_restore,
            self._results.observe_restore,
            self._recovery.observe_restore,
            self._replacements.observe_restore,
            self._upgrades.observe_restore,
            self._deviations.observe_restore,
            self._sweeps.observe_restore,
            self.pilots.restart_deadlines,
        ]

    def close(self) -> None:
        self.storage.transfers.close()
        self._patches.close()

    def limit_old_files(self, limits: OldFileLimits) -> None:
        """Replace the product's limits until the run ends."""
        self._old_files.limits = limits
        self._patches.enter_context(limits.patch_product())

    def require_new_models(self) -> None:
        """Run until every config has produced another model. No alert excuses a config that fails to."""
        started_at_ms = self.world.now_ms
        while not self.progress.check_new_models(started_at_ms) and not self.world.findings.by_rule:
            self.step()

    def require_newest_level(self) -> None:
        """Run until the upgrade has finished. No alert excuses a cluster that stays at the previous level."""
        cluster = self.world.cluster
        self._run_until(UPGRADE_HOURS, lambda: cluster.state.cluster.feature_level == SUPPORTED_FEATURE_LEVEL)
        if cluster.state.cluster.feature_level < SUPPORTED_FEATURE_LEVEL and not self.world.findings.by_rule:
            self.world.findings.report(Rule.UPGRADES, f"the feature level has not risen within {UPGRADE_HOURS} hours")

    def shut_down(self) -> None:
        self.administrator.shut_down()
        self.progress.expected_configs.clear()
        # Queued imports need machines for their training even after self-play has stopped.
        queued_files = math.inf
        while self._count_queued_imports() < queued_files:
            queued_files = self._count_queued_imports()
            self._run_until(SHUTDOWN_HOURS, lambda: not any(list_leftovers(self.world)))
        leftovers = list(list_leftovers(self.world))
        if leftovers and not self.world.findings.by_rule:
            self.world.findings.report(Rule.LEFTOVERS, f"after {SHUTDOWN_HOURS} hours: {', '.join(leftovers)}")

    def _count_queued_imports(self) -> int:
        return sum(bool(file.awaits_training) for file in self.world.state.artifacts.values())

    def _run_until(self, max_hours: float, is_done: Callable[[], bool]) -> None:
        end_ms = self.world.now_ms + max_hours * HOUR_MS
        while self.world.now_ms < end_ms and not is_done() and not self.world.findings.by_rule:
            self.step()

    def step(self) -> None:
        world = self.world
        assert not world.state.needs_upgrade, "no agent or controller may run before the upgrade of an old cluster"
        world.advance_clock()
        self._transfers.check_deadlines()
        self._results.check_waiting_jobs()
        self.agents.step()
        self._upgrades.check_step()
        self._sweeps.check_step()
        world.cluster.run_controllers(world.now_ms)
        self._scaling.step()
        self._job_costs.check_step()
        self._files.check_step()
        self._loss_files.check_step()
        self._checkpoints.check_step()
        self._conditions.check_step()
        self._honest_nodes.observe_step()
        self._verdicts.check_step()
        self._pauses.check_step()
        self._deletions.check_step()
        self._growth.check_step()
        self._recovery.check_step()
        self._replacements.check_step()
        self._outages.check_step()
        self._deviations.check_step()
        self.pilots.check_step()
        self._stalls.observe_step()
        if world.is_due_every(minutes=5):
            self._ages.check_ages()
            self._old_files.check_stored_files()
            self._champions.check_periods()
            self._finished_work.check_items()
            self._kept_results.check_results()
            self._expiry.check_details()
            self._requirements.check_pending_items()
            self._handle_alerts(collect_all_alerts(world.state))
        if world.is_due_every(minutes=180):
            check_rows(world.state)
            check_indexes(world.state)

    def _handle_alerts(self, alerts: tuple[Alarm, ...]) -> None:
        self._stalls.check_alerts(alerts)
        check_silent_jobs(self.world, alerts)
        # Every stop raises this alert, so it would excuse even a deadlock of the controllers.
        alerts = tuple(alert for alert in alerts if not is_config_stall(alert))
        for alert in alerts:
            if alert.kind not in self._alert_kinds:
                self.world.record_event(f"alert {alert.kind}", alert.sentence)
        self._alert_kinds = {alert.kind for alert in alerts}
        self._alerts.check_alerts(alerts)
        self._idleness.check_alerts(alerts)
        self._learning.check_alerts(alerts)
        self._deviations.check_alerts(alerts)
        self._spending.check_alerts(alerts)
        self._membership.check_tokens()
        self.pilots.check_alerts(alerts)
        self._copies.check_alerts(alerts)
        self._second_copies.check_alerts(alerts)
        self.administrator.respond_to_alerts(alerts)


@contextmanager
def adapt_product(seed: int) -> Iterator[None]:
    """Lower the thresholds, let uploads wait in virtual time, seed the autoscaler's secrets and silence its log."""
    secrets = random.Random(seed)
    with ExitStack() as stack:
        for name, value in THRESHOLDS.items():
            stack.enter_context(patch(name, value))
        stack.enter_context(patch("statemachine.jobs.shared_jobs.SHARING_WINDOW_MS", WINDOW_MS))
        stack.enter_context(patch("ringrift_cluster.scheduler.line_sharing.SHARED_JOB_MS", WINDOW_MS * 2 // 3))
        # A node checks its awaited files once per step, which is longer than the interval between two real reports.
        stack.enter_context(patch("executors.agent.artifacts.awaited_files.CHECKS_PER_REPORT", 1))
        virtual_asyncio = SimpleNamespace(sleep=wait_for_next_step)
        stack.enter_context(patch("executors.agent.artifacts.output_uploads.asyncio", virtual_asyncio))
        stack.enter_context(
            patch(
                "ringrift_cluster.extensions.autoscaler.execution.generate_secret", lambda: secrets.randbytes(32).hex()
            )
        )
        stack.enter_context(patch.object(logging.getLogger("ringrift.scaling"), "disabled", True))
        yield
