"""Scenarios in which nodes and rented machines are faulty or disappear."""

from __future__ import annotations

from itertools import repeat

from msgspec.structs import replace

from ringrift_cluster.diagnostics.machine_time import get_fleet_time
from statemachine.commands.tokens import RedeemToken
from statemachine.commands.work import AddWork, CancelWork
from statemachine.feature_levels import REGISTRATION_DEADLINES
from statemachine.settings import Autoscaling
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.simulation.cluster.cloud import OFFER, OFFERED_GIB
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.machines import Defect, Machine, build_facts
from tests.simulation.cluster.old_clusters import upgrade_old_cluster
from tests.simulation.cluster.scenario import (
    POD_JOIN_TOKEN,
)
from tests.simulation.cluster.units import GIB, MINUTE_MS
from tests.simulation.cluster.users import REASON
from tests.support.state_machine import change_setting, digest_of

#: The Xid error after which a GPU stays drained.
FALLEN_OFF_THE_BUS = 79


def start_autoscaling_cluster(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    autoscaling = Autoscaling(
        enabled=True,
        provider=("provider",),
        min_nodes=1,
        budget_cents=3 * OFFER.cents,
        idle_ms=5 * MINUTE_MS,
    )
    run.send(change_setting("autoscaling", autoscaling))


def submit_item_for_rented_machine(run: DirectedRun) -> None:
    run.send(AddWork("report", "report", template="run", needs=Needs(gpus=1, vram_bytes=(OFFERED_GIB - 1) * GIB)))


def rent_machines_with_too_little_memory(run: DirectedRun) -> None:
    start_autoscaling_cluster(run)
    run.provider.delivered_gib = OFFERED_GIB - 1.5
    submit_item_for_rented_machine(run)
    run.wait_until(run.provider.list_machines)
    run.run_for(minutes=150)


def submit_pilot_that_fails(run: DirectedRun) -> None:
    start_autoscaling_cluster(run)
    run.provider.has_queue = True
    run.provider.queue.fates = repeat(("failed", 10**6))
    submit_item_for_rented_machine(run)
    run.wait_until(lambda: run.provider.queue.pilots)
    run.run_for(minutes=35)


def reclaim_rented_machine(run: DirectedRun) -> None:
    start_autoscaling_cluster(run)
    submit_item_for_rented_machine(run)
    job = run.wait_for_running_job("report")
    del run.world.machines[job.peer]
    run.send(CancelWork(job.work, REASON))
    run.shut_down()


def break_gpus_of_rented_machine(run: DirectedRun) -> None:
    """The machine has worked, so its trial is over."""
    start_autoscaling_cluster(run)
    submit_item_for_rented_machine(run)
    machine = run.world.machines[run.wait_for_running_job("report").peer]
    run.wait_until(lambda: run.state.work["report"].status == "completed")
    machine.gpu_suspects.record_xid_event(machine.facts.gpus[0].uuid, FALLEN_OFF_THE_BUS)
    # Without this setting, the machine would be returned for being idle.
    run.send(change_setting("autoscaling", replace(run.state.autoscaling, min_nodes=len(run.state.peers))))
    run.run_for(minutes=5)
    assert machine.name in run.world.machines
    run.run_for(minutes=70)
    assert machine.name not in run.world.machines


def break_gpus_of_permanent_machine(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=3)
    run.add_config()
    run.wait_for_models(1)
    machine = run.world.machines["gpu-1"]
    machine.has_broken_gpus = True
    run.run_for(minutes=60)
    machine.has_broken_gpus, repaired_at_ms = False, run.world.now_ms
    run.wait_until(lambda: machine.worked_at_ms > repaired_at_ms)
    run.require_new_models()


def demand_machines_while_fleet_waits_for_files(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=2)
    # A simulated node reports no finished build, so a job with code would seem to be waiting for one.
    run.send(change_setting("template/plain", Template(("plain",))))
    run.send(change_setting("timing", replace(run.state.timing, start_within_ms=30 * MINUTE_MS)))
    workers = [machine for machine in run.world.machines.values() if machine.facts.gpus]
    for machine in workers:
        machine.defect = Defect.HANGS
        run.send(AddWork(machine.name, "report", template="plain", needs=Needs(gpus=1, peers=(machine.name,))))
    run.wait_until(lambda: len(get_fleet_time(run.state).wasteful_nodes) == len(workers))
    autoscaling = Autoscaling(enabled=True, provider=("provider",), budget_cents=3 * OFFER.cents)
    run.send(change_setting("autoscaling", autoscaling))
    submit_item_for_rented_machine(run)
    run.run_for(minutes=5)
    assert not run.provider.invoices
    for machine in workers:
        machine.defect = None
    run.wait_until(run.provider.list_machines)


def lose_pods_before_they_register(run: DirectedRun) -> None:
    """One pod obtains its token before the upgrade that introduces the deadline, and one pod after it."""
    run.start_cluster(gpu_nodes=0, level=REGISTRATION_DEADLINES - 1)
    run.send(RedeemToken(POD_JOIN_TOKEN, "pod-1", digest_of("token of pod-1")))
    upgrade_old_cluster(run)
    pod = Machine(
        "pod-2", build_facts("pod-2"), is_ephemeral=True, join_token=POD_JOIN_TOKEN, stops_before_joining=True
    )
    run.world.add_machines(pod)
    run.wait_until(lambda: pod.token_digest)
    del run.world.machines[pod.name]
    run.shut_down()


def train_beside_hanging_node(run: DirectedRun) -> None:
    run.start_cluster()
    run.add_config()
    run.wait_for_champion()
    run.add_bad_node(Defect.HANGS)
    run.require_new_models()
