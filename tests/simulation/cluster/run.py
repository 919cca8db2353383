"""One random run: hours of faults, then a recovery without faults, then a shutdown."""

from __future__ import annotations

import asyncio
import random
import traceback
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from functools import partial

from msgspec.structs import replace

from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from tests.simulation.cluster.cloud import OFFERED_GIB, Provider
from tests.simulation.cluster.faults import Faults
from tests.simulation.cluster.findings import Finding, Rule
from tests.simulation.cluster.growth import GrowthUser, has_growing_config
from tests.simulation.cluster.machines import Defect
from tests.simulation.cluster.old_clusters import restore_old_backup, upgrade_old_cluster, write_old_history
from tests.simulation.cluster.pauses import PausingUser
from tests.simulation.cluster.promotions import PromotingUser
from tests.simulation.cluster.scenario import (
    CONFIGS,
    Scenario,
    build_additional_machines,
    draw_trainer,
    make_depth_automatic,
    make_stages_independent,
)
from tests.simulation.cluster.simulation import Simulation, adapt_product
from tests.simulation.cluster.stops import ENDINGS
from tests.simulation.cluster.submitter import Submitter
from tests.simulation.cluster.sweeps import SweepUser
from tests.simulation.cluster.trainers import Workload
from tests.simulation.cluster.trials import TrialUser
from tests.simulation.cluster.units import HOUR_MS
from tests.simulation.cluster.upgrades import start_rolling_upgrade
from tests.simulation.cluster.users import Users
from tests.simulation.cluster.world import World
from tests.support.state_machine import change_setting

#: The time after which the operator changes the configs, and faults begin.
WARM_UP_HOURS = 0.5


@dataclass(frozen=True, slots=True)
class Outcome:
    seed: int
    scenario: Scenario
    findings: list[Finding]
    #: The digest of everything that the cluster has applied.
    chain: str
    #: How often each fault, action and command happened.
    counts: Counter[str]


class RandomRun(Simulation):
    def __init__(self, seed: int, loop: asyncio.AbstractEventLoop, trace: Callable[[str], None] | None) -> None:
        rng = random.Random(seed)
        self.scenario = Scenario.draw(seed, rng)
        world = World(rng, self.scenario.first_level, trace)
        super().__init__(world, Provider(world, seed), loop)
        self.limit_old_files(self.scenario.old_file_limits)
        self._trial_user = TrialUser(world)
        self._pausing_user = PausingUser(world)
        self._promoting_user = PromotingUser(world)
        self._growth_user = GrowthUser(
            world, is_active=has_growing_config(seed), has_independent_stages=self.scenario.has_independent_stages
        )
        self._faults = Faults(world, self.agents, self.storage.disks)
        self._users = Users(world, self.storage, self.programs)
        self._submitter = Submitter(world)
        self._sweep_user = SweepUser(world, seed)

    def start_cluster(self) -> None:
        world, scenario = self.world, self.scenario
        world.create_cluster()
        world.add_machines(*scenario.build_machines(world.rng))
        self.provider.is_behind_nat = scenario.has_nat
        if scenario.defect is Defect.LACKS_OFFER:
            delivered = world.rng.choice(((1, OFFERED_GIB - 1.5), (0, 0)))
            self.provider.delivered_gpus, self.provider.delivered_gib = delivered
        self.administrator.upload_new_code()
        settings = scenario.build_settings(world.rng)
        if world.state.needs_upgrade:
            settings = [command for command in settings if not world.cluster.accepts(command)]
            self._upgrade_old_cluster()
        for command in settings:
            assert world.cluster.accepts(command), command
        for key in CONFIGS:
            self.progress.expect_models(key)
        self._run_until(WARM_UP_HOURS, lambda: False)
        if world.release_level < SUPPORTED_FEATURE_LEVEL:
            world.schedule(
                world.rng.uniform(10, 110), partial(start_rolling_upgrade, world, holds_level=world.rng.random() < 0.5)
            )
        self.programs.curve = scenario.draw_learning_curve(world.rng)
        for key, replace_jobs, workload in zip(CONFIGS, scenario.replace_jobs, scenario.workloads, strict=True):
            config = replace(world.state.stored_configs[key], replace_jobs=replace_jobs)
            config, self.programs.trainers[key] = draw_trainer(world.rng, config, workload)
            assert world.request(change_setting(f"config/{key}", config))
        if scenario.pipeline_items:
            retention = replace(world.state.retention, pipeline_items=scenario.pipeline_items, expire_details=True)
            assert world.request(change_setting("retention", retention))
        if scenario.has_independent_stages:
            for key in CONFIGS:
                config = make_stages_independent(world.rng, world.state.stored_configs[key])
                if self.programs.trainers[key].workload is Workload.SCHEDULED:
                    # With so shallow a search, even these few machines can outrun the trainer.
                    config = make_depth_automatic(config, lowest_depth=2, max_depth=32)
                assert world.request(change_setting(f"config/{key}", config))
        self.pilots.restart_deadlines()

    def _upgrade_old_cluster(self) -> None:
        write_old_history(self)
        if self.world.rng.random() < 0.3:
            restore_old_backup(self)
        else:
            upgrade_old_cluster(self)

    def run_with_faults(self, hours: float) -> None:
        world = self.world
        self.agents.failure_chance = self.scenario.failure_chance
        self.agents.endings = ENDINGS
        self.provider.failure_chance = 0.03
        while world.now_ms < hours * HOUR_MS and not world.findings.by_rule:
            self._faults.inject_at_random()
            self._users.act_at_random()
            self._submitter.act_at_random()
            self._sweep_user.act_at_random()
            self._pausing_user.act_at_random()
            self._promoting_user.act_at_random()
            self._trial_user.act_at_random()
            self._growth_user.act_at_random()
            # Tests are short, so a code update would otherwise rarely fall within one.
            is_testing = any(plan.status == "running" for plan in world.state.plans.values())
            if world.is_due_at_random(mean_minutes=30 if is_testing else 240):
                self.administrator.upload_new_code()
            if world.is_due_at_random(mean_minutes=200):
                self.administrator.choose_model()
            if world.is_due_every(minutes=120):
                self.administrator.back_up()
            if self.scenario.restores and world.is_due_at_random(12 * 60 / self.scenario.restores):
                if self.administrator.restore():
                    world.schedule(world.rng.choice((4, 10, 30)), self.administrator.finish_restore)
                # The manual suggests importing games after a restore.
                world.schedule(world.rng.uniform(10, 40), self._users.import_games)
            self.step()

    def recover(self) -> None:
        """Stop the faults. The bad node and manual promotions stay, and must not keep any config from training."""
        self.agents.failure_chance = self.provider.failure_chance = 0
        self.programs.curve.collapse_chance = 0
        self._users.end_branches()
        self._users.is_active = False
        self._pausing_user.remove_pauses_and_limits()
        self._growth_user.stop()
        self._faults.heal()
        self.administrator.undrain_nodes()
        # With enough GPUs, the time until the next model does not depend on the competition among the configs.
        self.world.add_machines(*build_additional_machines())
        self.require_new_models()

    def step(self) -> None:
        super().step()
        world = self.world
        if world.is_due_every(minutes=40):
            self._users.correct_training_needs()
        if world.is_due_at_random(mean_minutes=45):
            world.cluster.restart_follower()


def simulate(seed: int, hours: float, trace: Callable[[str], None] | None = None) -> Outcome:
    """Run one seed, with faults for `hours`. The run stops at the first step that violates an assertion."""
    with adapt_product(seed), closing(asyncio.new_event_loop()) as loop, closing(RandomRun(seed, loop, trace)) as run:
        world = run.world
        try:
            run.start_cluster()
            run.run_with_faults(hours)
            for phase in (run.recover, run.require_newest_level, run.shut_down):
                if not world.findings.by_rule:
                    world.record_event(phase.__name__)
                    phase()
        except Exception:  # noqa: BLE001 - any failure of a controller or an invariant is a finding of this seed
            world.findings.report(Rule.CONSISTENCY, traceback.format_exc())
    counts = world.event_counts | world.cluster.accepted
    return Outcome(seed, run.scenario, [*world.findings.by_rule.values()], world.cluster.machine.chain.hex(), counts)
