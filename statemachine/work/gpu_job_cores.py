"""The CPU cores that a self-play job on a GPU reserves, because its speed depends on them.

Machines differ widely in their cores per GPU, so `cpu_slots` is an upper limit for such a job, and never keeps it off
an idle node. Other GPU jobs reserve no cores, so that training and gating matches never wait for them.
"""

from __future__ import annotations

from collections.abc import Sequence

from statemachine.schema.jobs import Job
from statemachine.types import Needs, PeerFacts


def count_node_cores(facts: PeerFacts) -> int:
    """Return the cores that a node's jobs share. A provider's offer states only its slots."""
    return max(facts.cpu_cores, facts.cpu_slots)


def asks_for_cores(work_type: str, needs: Needs) -> bool:
    return work_type == "selfplay" and needs.gpus > 0 and needs.cpu_slots > 1


def count_granted_slots(facts: PeerFacts, work_type: str, needs: Needs) -> int:
    """Return the `cpu_slots` of a job on this node. A job that asks for cores gets at most those of its GPUs."""
    if not asks_for_cores(work_type, needs):
        return needs.cpu_slots
    cores_of_gpus = count_node_cores(facts) * needs.gpus // max(len(facts.gpus), needs.gpus)
    return max(min(needs.cpu_slots, cores_of_gpus), 1)


def count_reserved_cores(facts: PeerFacts, work_type: str, needs: Needs) -> int:
    """Return the cores that a GPU job reserves on this node. A job with a single core reserves none."""
    granted_slots = count_granted_slots(facts, work_type, needs)
    return granted_slots if asks_for_cores(work_type, needs) and granted_slots > 1 else 0


def describe_core_shortage(facts: PeerFacts, work_type: str, needs: Needs, jobs: Sequence[Job]) -> str:
    """Return why the cores that `jobs` have reserved keep another job off a node, or "" if they do not."""
    reservations = [count_reserved_cores(facts, job.work_type, job.needs) for job in jobs if job.needs.gpus]
    reserved_cores = sum(reservations)
    if not reserved_cores:
        return ""
    if needs.gpus:
        # CPU jobs do not count, because a GPU must not stay idle until they finish.
        required_cores = count_reserved_cores(facts, work_type, needs)
        used_cores = reserved_cores
    else:
        # The cores of any one GPU job are enough. A large job could otherwise wait forever, because the GPU jobs of a
        # node are replaced one at a time.
        required_cores = min(needs.cpu_slots, *filter(None, reservations))
        used_cores = reserved_cores + sum(job.needs.cpu_slots for job in jobs if not job.needs.gpus)
    node_cores = count_node_cores(facts)
    if not required_cores or used_cores + required_cores <= node_cores:
        return ""
    return f"self-play on GPUs has reserved {reserved_cores} of its {node_cores} cores"
