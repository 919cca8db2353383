"""Scenarios in which a cluster is upgraded from an earlier release."""

from __future__ import annotations

from statemachine.feature_levels import MINIMUM_FEATURE_LEVEL, OUTPUT_EXPIRY
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.machines import Machine, build_facts
from tests.simulation.cluster.old_clusters import upgrade_old_cluster, write_old_history
from tests.simulation.cluster.upgrades import start_rolling_upgrade, upgrade_node


def upgrade_during_training(run: DirectedRun) -> None:
    run.start_cluster(level=MINIMUM_FEATURE_LEVEL)
    run.add_config(promote="test", has_stages=True)
    job = run.wait_for_running_job("training")
    start_rolling_upgrade(run.world, holds_level=False)
    run.require_newest_level()
    assert run.state.jobs[job.job].actual == "succeeded"
    run.require_new_models()


def restore_backup_from_before_raise(run: DirectedRun) -> None:
    run.start_cluster(level=MINIMUM_FEATURE_LEVEL)
    run.add_config()
    run.wait_for_models(1)
    run.administrator.back_up()
    start_rolling_upgrade(run.world, holds_level=False)
    run.require_newest_level()
    run.administrator.restore()
    run.world.schedule(4, run.administrator.finish_restore)
    assert run.state.cluster.feature_level == MINIMUM_FEATURE_LEVEL
    run.require_newest_level()
    run.require_new_models()


def hold_level_during_upgrade(run: DirectedRun) -> None:
    """The administrator releases the hold in response to its alert."""
    run.start_cluster(level=MINIMUM_FEATURE_LEVEL)
    start_rolling_upgrade(run.world, holds_level=True)
    run.require_newest_level()


def upgrade_beside_old_pod(run: DirectedRun) -> None:
    run.start_cluster(level=MINIMUM_FEATURE_LEVEL)
    pod = run.add_node(Machine("pod", build_facts("pod"), is_ephemeral=True))
    start_rolling_upgrade(run.world, holds_level=False)
    run.run_for(minutes=30)
    del run.world.machines[pod.name]
    run.require_newest_level()


def upgrade_voter_late(run: DirectedRun) -> None:
    run.start_cluster(level=MINIMUM_FEATURE_LEVEL, gpu_nodes=1)
    upgrade_node(run.world, run.world.machines["gpu-1"])
    run.run_for(minutes=30)
    upgrade_node(run.world, run.world.machines["voter"])
    run.require_newest_level()


def upgrade_with_old_exports(run: DirectedRun) -> None:
    run.start_cluster(level=OUTPUT_EXPIRY - 1)
    write_old_history(run)
    upgrade_old_cluster(run)
    run.run_for(minutes=10)
