"""Scenarios about the cost of machines, also when a rented machine and the voter lose contact."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine import settings
from statemachine.commands.work import AddWork
from statemachine.types import Needs
from tests.simulation.cluster.directed.nodes import start_autoscaling_cluster, submit_item_for_rented_machine
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.machines import Machine, build_facts
from tests.simulation.cluster.units import HOUR_MS, MINUTE_MS
from tests.support.state_machine import change_setting


def stop_voter_beside_rented_machine(run: DirectedRun) -> None:
    start_autoscaling_cluster(run)
    submit_item_for_rented_machine(run)
    run.wait_for_running_job("report")
    for outage_ms in (16 * MINUTE_MS, 30 * HOUR_MS):
        run.world.cluster.restart_voters(outage_ms)
        run.run_for(minutes=3)
    run.wait_until(lambda: not run.provider.list_machines())
    run.run_for(minutes=10)


def end_rented_machine_before_long_shutdown(run: DirectedRun) -> None:
    start_autoscaling_cluster(run)
    submit_item_for_rented_machine(run)
    run.wait_for_running_job("report")
    run.wait_until(lambda: not run.provider.list_machines())
    run.world.cluster.restart_voters(21 * 24 * HOUR_MS)
    run.run_for(minutes=10)


def cut_off_pod_for_an_hour(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=0)
    pod = run.add_node(Machine("pod", build_facts("pod", gpus=1), is_ephemeral=True))
    run.add_config()
    run.wait_for_running_job("selfplay")
    pod.is_cut_off = True
    run.run_for(minutes=60)
    pod.is_cut_off = False
    run.wait_for_models(1)


def disable_autoscaler_beside_rented_machine(run: DirectedRun) -> None:
    start_autoscaling_cluster(run)
    submit_item_for_rented_machine(run)
    run.wait_for_running_job("report")
    run.send(change_setting("autoscaling", replace(run.state.autoscaling, enabled=False)))
    run.wait_until(lambda: run.state.work["report"].status == "completed")
    run.shut_down()


def run_cpu_jobs_on_priced_gpu_machine(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    run.send(change_setting("machine/gpu-1", settings.Machine(cents=100)))
    for number in range(3):
        run.send(AddWork(f"report-{number}", "report", template="run", needs=Needs(peers=("gpu-1",))))
        run.run_for(minutes=2)
    run.wait_until(lambda: all(item.status == "completed" for item in run.state.work.values()))
