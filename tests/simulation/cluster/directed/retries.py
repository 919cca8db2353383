"""Scenarios about retry limits, time limits of nodes, quarantines, cancellations and silent jobs."""

from __future__ import annotations

from ringrift_cluster.monitoring.alerts.grouping import group_into_alerts
from ringrift_cluster.monitoring.alerts.time_limits import find_items_beyond_time_limits
from statemachine.commands.work import AddWork, CancelWork
from statemachine.jobs.retries import GRANTS_PER_ATTEMPT
from statemachine.types import Needs
from tests.simulation.cluster.directed.runner import DirectedRun
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import Machine, build_facts
from tests.simulation.cluster.units import HOUR_MS, MINUTE_MS

ONE_GPU = Needs(gpus=1)


def preempt_advancing_job(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    run.send(AddWork("long", "report", template="run", needs=ONE_GPU, max_attempts=1))
    for _ in range(GRANTS_PER_ATTEMPT + 1):
        job = run.wait_for_running_job("report")
        run.agents.checkpoints.save(job)
        run.agents.fail_job(run.world.machines[job.peer], job, "preempted", "the machine is reclaimed")
    run.wait_until(lambda: run.state.work["long"].status == "completed")


def outlast_default_time_limit(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=1)
    run.send(AddWork("long", "report", template="run", needs=ONE_GPU, max_attempts=2))
    for _ in range(4):
        job = run.wait_for_running_job("report")
        run.agents.checkpoints.save(job)
        run.agents.fail_job(run.world.machines[job.peer], job, "timeout", "the job reached its time limit")
    run.wait_until(lambda: run.state.work["long"].status == "completed")


def outlast_pilots(run: DirectedRun) -> None:
    run.start_cluster(gpu_nodes=0)
    run.send(AddWork("long", "report", template="run", needs=ONE_GPU))
    for number, minutes in enumerate((5, 5, 4)):
        name = f"pilot-{number}"
        ends_at_ms = run.world.now_ms + minutes * MINUTE_MS
        pilot = run.add_node(Machine(name, build_facts(name, gpus=1), is_ephemeral=True, ends_at_ms=ends_at_ms))
        run.wait_until(lambda ends_at_ms=ends_at_ms: run.world.now_ms >= ends_at_ms)
        run.agents.hand_over(pilot)
        del run.world.machines[name]
    assert group_into_alerts(find_items_beyond_time_limits(run.state))
    run.add_node(Machine("server", build_facts("server", gpus=1)))
    run.wait_until(lambda: run.state.work["long"].status == "completed")


def _occupy_node(run: DirectedRun, node: str, duration_ms: int) -> None:
    run.send(AddWork(node, node, template="run", needs=Needs(gpus=1, peers=(node,)), timeout_ms=2 * HOUR_MS))
    job = run.wait_for_running_job(node)
    run.world.machines[node].processes[job.job].delay(duration_ms)


def submit_broken_batch_to_busy_cluster(run: DirectedRun) -> None:
    run.start_cluster()
    _occupy_node(run, "gpu-2", 30 * MINUTE_MS)
    run.agents.broken_stages.add(("", "sweep"))
    names = [f"sweep-{number}" for number in range(15)]
    for name in names:
        run.send(AddWork(name, "sweep", template="run", needs=ONE_GPU, max_attempts=1))
    run.wait_until(lambda: all(run.state.work[name].status == "failed" for name in names))


def fail_item_on_the_only_free_node(run: DirectedRun) -> None:
    run.start_cluster()
    _occupy_node(run, "gpu-2", 15 * MINUTE_MS)
    run.send(AddWork("report", "report", template="run", needs=ONE_GPU))
    while (job := run.wait_for_running_job("report")).peer == "gpu-1":
        run.agents.fail_job(run.world.machines[job.peer], job, "user", "cannot create a context")
    run.wait_until(lambda: run.state.work["report"].status == "completed")


def cancel_training(run: DirectedRun) -> None:
    run.start_cluster()
    run.add_config()
    run.send(CancelWork(run.wait_for_running_job("training").work))
    run.run_for(minutes=2)
    if not any(item.spec.work_type == "training" and item.status != "cancelled" for item in run.state.work.values()):
        run.world.findings.report(Rule.RECOVERY, "no training is queued two minutes after a cancellation")
    run.require_new_models()


def hang_first_match(run: DirectedRun) -> None:
    run.start_cluster()
    run.add_config(promote="test")
    job = run.wait_for_running_job("evaluation")
    assert job.timeout_ms > 2 * run.state.timing.hung_floor_ms
    for _ in range(2 * run.state.timing.hung_floor_ms // MINUTE_MS):
        # Every match hangs, so that the stage gets no history from which a hang could be detected.
        for machine in run.world.machines.values():
            for name, process in machine.processes.items():
                if run.state.jobs[name].work_type == "evaluation":
                    process.delay(MINUTE_MS)
        run.run_for(1)
