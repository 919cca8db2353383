"""Scenarios in which users, quotas and retention remove files."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.cluster.secrets import DELETION_INTERVAL_MS
from statemachine.commands.artifacts import RemoveArtifacts
from statemachine.commands.branches import BranchSpec, StartBranches, TakeOverBranch
from statemachine.commands.configs import PauseConfig, ResumeConfig
from statemachine.commands.peers import RemovePeer
from statemachine.commands.work import RunCommand
from statemachine.types import Needs
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.machines import STORAGE, Machine, build_facts
from tests.simulation.cluster.scenario import (
    RETENTION,
    SOLO_CONFIG,
)
from tests.simulation.cluster.units import MINUTE_MS, SECRET_MARK
from tests.simulation.cluster.users import REASON
from tests.support.state_machine import change_setting


def take_snapshot_after_refused_removal(run: DirectedRun) -> None:
    """The refusal moves a row to the end of its table, and the removal of a node then updates the rows in order."""
    run.start_cluster(gpu_nodes=1)
    run.add_config()
    champion = run.wait_for_champion()
    run.wait_until(lambda: len(run.list_files("games")) >= 2)
    run.send(PauseConfig(SOLO_CONFIG))
    run.world.machines["gpu-1"].power_off()
    run.wait_until(lambda: run.state.peers["gpu-1"].status == "dead")
    cluster = run.world.cluster
    cluster.restart_follower()
    assert not cluster.accepts(RemoveArtifacts(REASON, (run.list_files("games")[0], champion)))
    cluster.restart_follower()
    run.send(RemovePeer("gpu-1", REASON))


def keep_secret_of_queued_command(run: DirectedRun) -> None:
    """The voter deletes unused secret values while a command waits for a node."""
    run.start_cluster(gpu_nodes=0)
    run.send(RunCommand("waiting", ("true",), MINUTE_MS, {"KEY": SECRET_MARK}, needs=Needs(gpus=1)))
    run.wait_until(lambda: run.state.now_ms > DELETION_INTERVAL_MS)
    run.world.cluster.restart_follower()


def exceed_quota_of_last_durable_holder(run: DirectedRun) -> None:
    """The only other copy of the newest games is on a pod, and the storage node is off."""
    run.start_cluster()
    storage_node = run.add_node(Machine("nas", build_facts("nas", slots=0, labels=(STORAGE,))))
    run.add_config()
    run.train_and_pause(generations=1)
    games = run.list_files("games")[-1]
    holder = run.add_holder("holder", games)
    pod = run.add_holder("pod", games, is_ephemeral=True)
    storage_node.power_off()
    run.lose_other_copies(games, holder, pod)
    holder.quota_bytes = 1
    run.run_for(minutes=2)


def promote_branch_with_smaller_window(run: DirectedRun) -> None:
    run.start_cluster()
    run.add_config()
    run.train_and_pause(generations=1)
    branch = BranchSpec(f"{SOLO_CONFIG}.small", SOLO_CONFIG, "small", {"training.window_games": "20"})
    run.send(ResumeConfig(SOLO_CONFIG))
    run.send(StartBranches((branch,)))
    run.send(TakeOverBranch(branch.branch, REASON))
    run.run_for(minutes=10)


def expire_details(run: DirectedRun) -> None:
    run.start_cluster()
    run.send(change_setting("retention", replace(RETENTION, work_ms=70 * MINUTE_MS)))
    run.add_config(promote="test", has_stages=True)
    run.run_for(minutes=130)
    run.require_new_models()


def limit_finished_items(run: DirectedRun) -> None:
    run.start_cluster()
    run.send(change_setting("retention", replace(RETENTION, pipeline_items=5)))
    run.add_config(promote="test", has_stages=True)
    run.run_for(minutes=100)
    run.require_new_models()
