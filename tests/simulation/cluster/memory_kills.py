"""Kills a node together with its jobs, as Kubernetes does, and builds the evidence that the shims leave."""

from __future__ import annotations

from executors.results.killed_shims import KillEvidence, MemorySample
from tests.simulation.cluster.machines import Machine
from tests.simulation.cluster.units import GIB

LIMIT_BYTES = 64 * GIB
ORDINARY_JOB_BYTES, HUNGRY_JOB_BYTES = GIB // 4, 56 * GIB


def kill_node_with_jobs(machine: Machine, hungry_job: str = "") -> None:
    """Kill the node because a job has used up its memory or, without such a job, for another reason."""
    job_bytes = {job: HUNGRY_JOB_BYTES if job == hungry_job else ORDINARY_JOB_BYTES for job in machine.processes}
    samples = tuple(
        MemorySample(
            job=job,
            job_bytes=size_bytes,
            growth_bytes=0,
            reserved_bytes=0,
            used_bytes=sum(job_bytes.values()),
            limit_bytes=LIMIT_BYTES,
            stalled_percent=0.0,
            is_killed_as_group=True,
            machine_oom_kills=0,
        )
        for job, size_bytes in job_bytes.items()
    )
    evidence = KillEvidence(has_guard_survived=False, machine_oom_kills=1 if hungry_job else 0, samples=samples)
    machine.power_off()
    machine.kill_evidence, machine.hungry_job = dict.fromkeys(job_bytes, evidence), hungry_job


def restart_killed_node(machine: Machine) -> None:
    if not machine.is_on:
        machine.restart_node()
