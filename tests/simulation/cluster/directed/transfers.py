"""Scenarios with slow links, full disks and unreachable rented machines."""

from __future__ import annotations

from statemachine.commands.artifacts import RegisterArtifact
from statemachine.commands.work import AddWork
from statemachine.types import Input, Needs
from tests.simulation.cluster.directed.nodes import start_autoscaling_cluster, submit_item_for_rented_machine
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.machines import STORAGE, Machine, build_facts
from tests.simulation.cluster.scenario import PROJECT
from tests.simulation.cluster.units import GIB, MIB
from tests.support.state_machine import digest_of

#: A file of `FILE_BYTES` takes 11 minutes on a slow link, which is twice the time in which a job must start.
FILE_BYTES, SLOW_BYTES_PER_S = 64 * MIB, 100_000
ITEM = "report"


def _add_slow_holder(run: DirectedRun, *, is_behind_nat: bool) -> Machine:
    facts = build_facts("holder", slots=0)
    return run.add_node(Machine("holder", facts, is_behind_nat=is_behind_nat, link_bytes_per_s=SLOW_BYTES_PER_S))


def add_storage_node(run: DirectedRun, name: str) -> Machine:
    return run.add_node(Machine(name, build_facts(name, slots=0, labels=(STORAGE,))))


def _write_file(run: DirectedRun, machine: Machine, kind: str = "rows") -> str:
    digest = digest_of(f"file {run.world.next_serial()}")
    run.world.file_sizes[digest] = FILE_BYTES
    run.storage.store(machine, [digest])
    run.send(RegisterArtifact(digest, FILE_BYTES, kind, "", machine.name))
    return digest


def _submit_item_that_reads(run: DirectedRun, digest: str) -> None:
    run.send(AddWork(ITEM, "report", template="run", needs=Needs(gpus=1), inputs=(Input("data", digest),)))


def _require_completion_by_first_job(run: DirectedRun) -> None:
    run.wait_until(lambda: run.state.work[ITEM].status == "completed")
    assert run.state.work[ITEM].grants == 1


def read_file_over_slow_download(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    _submit_item_that_reads(run, _write_file(run, _add_slow_holder(run, is_behind_nat=False)))
    _require_completion_by_first_job(run)


def read_file_over_slow_upload(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    _submit_item_that_reads(run, _write_file(run, _add_slow_holder(run, is_behind_nat=True)))
    _require_completion_by_first_job(run)


def read_file_behind_other_uploads(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    holder = _add_slow_holder(run, is_behind_nat=True)
    for _ in range(3):
        _write_file(run, holder)
    run.wait_until(lambda: run.world.machines["voter"].disk.partial_bytes)
    _submit_item_that_reads(run, _write_file(run, holder))
    _require_completion_by_first_job(run)


def cut_off_holder_during_upload(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    holder = _add_slow_holder(run, is_behind_nat=True)
    _submit_item_that_reads(run, _write_file(run, holder))
    job = run.wait_until(lambda: next((job for job in run.state.jobs.values() if job.input_transfer), None))
    holder.is_cut_off = True
    run.wait_until(lambda: run.state.jobs[job.job].actual == "failed")
    holder.is_cut_off = False
    run.wait_until(lambda: run.state.work[ITEM].status == "completed")


def switch_off_holder_of_code(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    storage_node = add_storage_node(run, "nas")
    code = run.state.projects()[PROJECT].selected
    run.wait_until(lambda: storage_node.name in run.state.artifacts[code].holders)
    run.lose_other_copies(code, storage_node)
    storage_node.power_off()
    run.send(AddWork(ITEM, "report", template="run", needs=Needs(gpus=1)))
    run.wait_until(lambda: any(job.actual == "stopped" for job in run.state.jobs.values()))
    storage_node.power_on()
    run.wait_until(lambda: run.state.work[ITEM].status == "completed")


def train_with_full_storage_node(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    storage_node = add_storage_node(run, "nas")
    run.storage.disks.fill(storage_node, room_bytes=-GIB)
    run.add_config()
    champion = run.wait_for_champion()
    run.run_for(minutes=35)
    storage_node.disk.capacity_bytes = None
    run.wait_until(lambda: champion in storage_node.disk)


def write_files_that_fit_only_one_storage_node(run: DirectedRun) -> None:
    """The disk of the first node is not low, so only its free space tells the plan to avoid it."""
    run.start_cluster(gpu_nodes=1)
    run.storage.disks.fill(add_storage_node(run, "nas-1"), room_bytes=FILE_BYTES // 2)
    spacious_node = add_storage_node(run, "nas-2")
    digests = [_write_file(run, run.world.machines["gpu-1"]) for _ in range(12)]
    run.wait_until(lambda: all(digest in spacious_node.disk for digest in digests))


def rent_machine_with_last_copy(run: DirectedRun, kind: str) -> tuple[Machine, str]:
    """Return a rented machine with a very slow link, and the newest file of a kind, which only that machine has."""
    start_autoscaling_cluster(run)
    run.add_config()
    run.train_and_pause(generations=1)
    digest = run.list_files(kind)[-1]
    submit_item_for_rented_machine(run)
    machine = run.world.machines[run.wait_for_running_job("report").peer]
    run.storage.store(machine, [digest])
    run.wait_until(lambda: machine.name in run.state.artifacts[digest].holders)
    machine.link_bytes_per_s = SLOW_BYTES_PER_S // 100
    run.lose_other_copies(digest, machine)
    return machine, digest


def cut_off_rented_machine_with_last_copy(run: DirectedRun) -> None:
    """The machine is being scaled down when it loses its network, and has not uploaded the champion yet."""
    machine, champion = rent_machine_with_last_copy(run, "model")
    run.wait_until(lambda: run.state.peers[machine.name].draining)
    machine.is_cut_off = True
    run.run_for(minutes=30)
    machine.is_cut_off, machine.link_bytes_per_s = False, 0
    run.wait_until(lambda: machine.name not in run.world.machines)
    assert run.world.is_stored(champion)
