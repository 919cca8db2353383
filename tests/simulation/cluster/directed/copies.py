"""Scenarios in which results need a second copy, and the machines that have them are lost, full or drained."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.commands.models import RollbackModel
from statemachine.commands.peers import DrainPeer
from statemachine.schema.jobs import Job
from statemachine.types import Output
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.directed.transfers import SLOW_BYTES_PER_S, add_storage_node, rent_machine_with_last_copy
from tests.simulation.cluster.machines import Disk, Machine, build_facts
from tests.simulation.cluster.scenario import SOLO_CONFIG
from tests.simulation.cluster.units import GIB, STEP_MS
from tests.simulation.cluster.users import REASON
from tests.support.state_machine import change_setting


def _train_until_slow_upload(run: DirectedRun) -> tuple[Machine, Job]:
    run.start_cluster()
    run.add_config()
    job = run.wait_for_running_job("training")
    trainer = run.world.machines[job.peer]
    run.wait_until(lambda: trainer.processes[job.job].remaining_ms <= STEP_MS)
    trainer.link_bytes_per_s = 3 * SLOW_BYTES_PER_S
    run.wait_until(lambda: (upload := run.state.jobs[job.job].output_upload) and upload.copies)
    return trainer, job


def _wait_for_outputs(run: DirectedRun, job: Job) -> tuple[Output, ...]:
    run.wait_until(lambda: run.state.jobs[job.job].actual == "succeeded")
    return run.state.jobs[job.job].outputs


def _lose_machine(machine: Machine) -> None:
    machine.power_off()
    machine.disk = Disk()


def lose_trainer_after_its_result(run: DirectedRun) -> None:
    trainer, job = _train_until_slow_upload(run)
    outputs = _wait_for_outputs(run, job)
    _lose_machine(trainer)
    assert all(run.world.is_stored(output.digest) for output in outputs)
    run.require_new_models()


def lose_trainer_during_upload(run: DirectedRun) -> None:
    """The model has arrived, but the state has not. Another node repeats the job."""
    trainer, job = _train_until_slow_upload(run)
    outputs = trainer.disk.results[job.job].outputs
    _lose_machine(trainer)
    run.require_new_models()
    assert not any(output.digest in run.state.artifacts for output in outputs)


def train_while_other_disks_are_full(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    run.add_config()
    job = run.wait_for_running_job("training")
    run.storage.disks.fill(run.world.machines["voter"], room_bytes=-GIB)
    outputs = _wait_for_outputs(run, job)
    assert {run.state.artifacts[output.digest].holders for output in outputs} == {(job.peer,)}


def roll_back_to_model_on_dead_node(run: DirectedRun) -> None:
    run.start_cluster()
    run.add_config()
    former_champion = run.wait_for_champion()
    run.train_and_pause(generations=1)
    holder = run.add_holder("holder", former_champion)
    run.lose_other_copies(former_champion, holder)
    holder.power_off()
    run.wait_until(lambda: run.state.peers[holder.name].status == "dead")
    rollback = RollbackModel(SOLO_CONFIG, former_champion, run.wait_for_champion(), REASON)
    run.world.request(rollback)  # The fix refuses this command.
    holder.power_on()
    run.wait_until(lambda: run.state.peers[holder.name].status == "alive")
    run.send(rollback)


def _replace_only_follower(run: DirectedRun) -> tuple[Machine, str]:
    """Return a new follower behind NAT that runs no jobs, and the champion, which only the voter has."""
    run.start_cluster(gpu_nodes=1)
    run.add_config()
    run.train_and_pause(generations=1)
    _lose_machine(run.world.machines["gpu-1"])
    follower = run.add_node(Machine("desktop", build_facts("desktop", slots=0), is_behind_nat=True))
    return follower, run.wait_for_champion()


def exceed_quota_of_follower_with_second_copy(run: DirectedRun) -> None:
    follower, champion = _replace_only_follower(run)
    run.wait_until(lambda: champion in follower.disk)
    follower.quota_bytes = 1
    run.run_for(minutes=5)


def fill_disk_of_only_follower(run: DirectedRun) -> None:
    follower, champion = _replace_only_follower(run)
    run.storage.disks.fill(follower, room_bytes=-GIB)
    run.run_for(minutes=35)
    assert champion not in follower.disk


def fill_storage_nodes_with_spare_games(run: DirectedRun) -> None:
    """Both disks fill at once, and each game file must keep exactly one of its two copies."""
    run.start_cluster(gpu_nodes=1)
    storage_nodes = [add_storage_node(run, name) for name in ("nas-1", "nas-2")]
    run.add_config()
    run.train_and_pause(generations=1)

    def collect_copy_counts() -> set[int]:
        return {sum(digest in node.disk for node in storage_nodes) for digest in run.list_files("games")}

    run.wait_until(lambda: collect_copy_counts() == {2})
    for node in storage_nodes:
        run.storage.disks.fill(node, room_bytes=GIB)
    run.run_for(minutes=10)
    assert collect_copy_counts() == {1}


def play_on_pod_while_voter_is_drained(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=0)
    run.add_node(Machine("pod", build_facts("pod", gpus=1), is_ephemeral=True))
    run.send(DrainPeer("voter", True, REASON))
    run.add_config()
    run.wait_until(lambda: run.list_files("games"))


def scale_down_while_permanent_nodes_are_drained(run: DirectedRun) -> None:
    machine, champion = rent_machine_with_last_copy(run, "model")
    for name in ("voter", "gpu-1"):
        run.send(DrainPeer(name, True, REASON))
    machine.link_bytes_per_s = 0
    # The autoscaler would otherwise keep the only node that accepts jobs.
    run.send(change_setting("autoscaling", replace(run.state.autoscaling, min_nodes=0)))
    run.wait_until(lambda: machine.name not in run.world.machines)
    assert champion in run.world.machines["voter"].disk
