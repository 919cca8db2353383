"""Measures the speed of the machine for a job whose template uses `{machine_speed}`."""

from __future__ import annotations

from executors.agent.probe_jobs import ProbeError, ProbeRunner
from executors.agent.runner.steps.step import JobContext, JobStartError, PreparedJob
from executors.jobs import machine_speed


async def measure_machine_speed(runner: JobContext, prepared: PreparedJob) -> None:
    if prepared.template is None or not machine_speed.template_needs_speed_benchmark(prepared.template):
        return
    resources = runner.resources
    runner.report_starting()
    # A probe runs on the job's own machine and cores, also if that is an SSH host.
    probes = ProbeRunner(resources.driver, resources.data_dir, resources.cpus, clock=resources.clock)
    try:
        speed = await runner.stop_requests.await_interruptible_step(
            probes.run(machine_speed.SCRIPT, machine_speed.TIMEOUT_S)
        )
    except ProbeError as error:
        raise JobStartError("infrastructure", f"cannot measure the speed of the machine: {error}") from error
    prepared.template = machine_speed.add_speed_to_template(prepared.template, speed)
