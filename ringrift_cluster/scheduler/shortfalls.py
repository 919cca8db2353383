"""Describes a node's lack of a resource for users: the required amount, the available amount, and what uses the rest.

Required sizes are rounded up and available sizes down to whole MiB, so a shortfall never shows two equal figures.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

from statemachine.conditions import Condition, join_clauses
from statemachine.schema.jobs import Job
from statemachine.schema.peers import Peer
from statemachine.settings import Limits
from statemachine.types import Gpu, Needs
from statemachine.work.eligibility import (
    find_placement_obstacle,
    is_taken_by_other_programs,
    list_schedulable_free_gpus,
    needs_whole_gpu,
)

MIB = 1 << 20
#: Maximum number of GPUs that one message describes.
MAX_DESCRIBED_GPUS = 2
#: The requirements in the order in which they are checked. A node that fails a later one is closer to suitable.
CHECK_ORDER = ("", "peers", "labels", "cpu_slots", "ram_bytes", "disk_bytes", "gpus", "vram_bytes")


class Shortfall(Condition, frozen=True, kw_only=True):
    """An obstacle with its amounts."""

    #: The field of `Needs` that the node does not meet. Empty if the obstacle is not a requirement.
    requirement: str = ""
    #: The largest value of a numeric requirement that the node meets.
    available: int = 0
    #: The required labels that the node has, if it lacks others.
    labels: tuple[str, ...] = ()


def find_shortfall(
    peer: Peer, work_type: str, needs: Needs, jobs: Sequence[Job], limits: Limits, lacked: Collection[str] = ()
) -> Shortfall | None:
    """Return the obstacle of `find_placement_obstacle` with its amounts, which are too slow for a scheduling pass."""
    obstacle = find_placement_obstacle(peer, work_type, needs, jobs, limits, lacked)
    if obstacle is None:
        return None
    name, facts, code = peer.peer, peer.facts, obstacle.code
    match code:
        case "gpu":
            return _describe_gpu_shortfall(peer, work_type, needs, jobs, limits)
        case "ram":
            reserved_bytes = sum(job.needs.ram_bytes for job in jobs)
            cause = _compare_sizes(name, "RAM", facts.ram_bytes, reserved_bytes, needs.ram_bytes)
            return Shortfall(code, cause, requirement="ram_bytes", available=facts.ram_bytes - reserved_bytes)
        case "disk":
            reserved_bytes = sum(job.needs.disk_bytes for job in jobs)
            cause = _compare_sizes(name, "usable disk space", facts.disk_free_bytes, reserved_bytes, needs.disk_bytes)
            free_bytes = max(facts.disk_free_bytes - reserved_bytes, 0)
            return Shortfall(code, cause, requirement="disk_bytes", available=free_bytes)
        case "slots" if needs.cpu_slots > facts.cpu_slots:
            cause = f"{name} has {facts.cpu_slots} CPU slots, and the item needs {needs.cpu_slots}"
            remedy = "a node's `--cpu-slots` sets its number of slots"
            return Shortfall(code, cause, remedy, requirement="cpu_slots", available=facts.cpu_slots)
        case "label":
            labels = tuple(label for label in needs.labels if label in facts.labels)
            remedy = "a node's `--labels` sets its labels"
            return Shortfall(code, obstacle.cause, remedy, requirement="labels", available=len(labels), labels=labels)
        case "not_chosen":
            return Shortfall(code, obstacle.cause, requirement="peers")
        case "job_cap":
            return Shortfall(code, obstacle.cause, "the setting is `limits.jobs_per_peer`")
    return Shortfall(code, obstacle.cause, obstacle.remedy)


def sort_shortfalls_by_closeness(node_shortfalls: Iterable[tuple[Peer, Shortfall]], needs: Needs) -> list[Shortfall]:
    """Return the shortfalls of several nodes, starting with the node that comes closest to the requirements."""

    def measure_closeness(entry: tuple[Peer, Shortfall]) -> tuple[bool, int, int]:
        peer, shortfall = entry
        has_enough_gpus = len(peer.facts.gpus) >= needs.gpus
        return has_enough_gpus, CHECK_ORDER.index(shortfall.requirement), shortfall.available

    return [shortfall for _, shortfall in sorted(node_shortfalls, key=measure_closeness, reverse=True)]


def find_closest_shortfall(idle_nodes: Iterable[Peer], work_type: str, needs: Needs, limits: Limits) -> Shortfall:
    """Return the shortfall of the closest node, for work that none of these nodes can run."""
    shortfalls = [(node, found) for node in idle_nodes if (found := find_shortfall(node, work_type, needs, (), limits))]
    return sort_shortfalls_by_closeness(shortfalls, needs)[0]


def _compare_sizes(node: str, resource: str, total_bytes: int, reserved_bytes: int, required_bytes: int) -> str:
    text = f"{node} has {_format_available(total_bytes - reserved_bytes)} of {resource}"
    if reserved_bytes:
        text += f" left ({_format_available(total_bytes)}, less {_format_required(reserved_bytes)} that jobs reserve)"
    return f"{text}, and the item needs {_format_required(required_bytes)}"


def _describe_gpu_shortfall(peer: Peer, work_type: str, needs: Needs, jobs: Sequence[Job], limits: Limits) -> Shortfall:
    gpus = peer.facts.gpus
    free_uuids = list_schedulable_free_gpus(peer, work_type, needs, jobs, limits)
    problems = [
        _find_gpu_problem(peer, gpu, work_type, needs, jobs, limits) for gpu in gpus if gpu.uuid not in free_uuids
    ]
    problems.sort(key=lambda problem: -problem.available)
    explanations = list(dict.fromkeys(problem.cause for problem in problems))[:MAX_DESCRIBED_GPUS]
    remedies = list(dict.fromkeys(problem.remedy for problem in problems if problem.remedy))[:MAX_DESCRIBED_GPUS]

    adjective = "suitable " if problems else ""
    text = f"{peer.peer} has {_count_gpus(len(free_uuids), adjective)}, and the item needs {needs.gpus}"
    if explanations:
        text += f": {', and '.join(explanations)}"
    remedy = join_clauses(*remedies)

    small_gpu_sizes = [problem.available for problem in problems if problem.available]
    missing_count = needs.gpus - len(free_uuids)
    if len(small_gpu_sizes) >= missing_count:
        return Shortfall("gpu", text, remedy, requirement="vram_bytes", available=small_gpu_sizes[missing_count - 1])
    # A GPU that is too small, or one MIG instance, still allows a job with fewer GPUs and less memory.
    usable_count = len(free_uuids) + len(small_gpu_sizes)
    has_usable_instance = needs.gpus > 1 and any(gpu.part_of for gpu in gpus)
    return Shortfall("gpu", text, remedy, requirement="gpus", available=max(usable_count, int(has_usable_instance)))


def _find_gpu_problem(
    peer: Peer, gpu: Gpu, work_type: str, needs: Needs, jobs: Sequence[Job], limits: Limits
) -> Shortfall:
    """Explain why a GPU is not among the free GPUs for a job. `available` is set if it only lacks memory."""
    if gpu.fault:
        return Shortfall("gpu", f"{gpu.uuid} is out of service ({gpu.fault})")
    for drain in peer.gpu_drains:
        if drain.gpu == gpu.uuid:
            return Shortfall(
                "gpu",
                f"{gpu.uuid} is drained ({drain.reason or 'requested by an operator'})",
                f"run `ringrift-node nodes gpus undrain {peer.peer} {gpu.uuid}` to use the GPU again",
            )
    subject = f"its {gpu.name or 'GPU'}"
    if gpu.part_of and needs.gpus > 1:
        return Shortfall("gpu", f"{subject} is a MIG instance, and a program can use only one MIG instance")
    gpu_jobs = [job for job in jobs if gpu.uuid in job.gpus]
    sharing = peer.get_gpu_sharing(gpu.uuid)
    if gpu_jobs and sharing.single_process:
        return Shortfall("gpu", f"{subject} is in exclusive compute mode and runs {gpu_jobs[0].job}")
    if gpu_jobs and needs_whole_gpu(gpu_jobs[0].work_type, gpu_jobs[0].needs):
        return Shortfall("gpu", f"{subject} runs {gpu_jobs[0].job}, which has exclusive use of it")
    if gpu_jobs and needs_whole_gpu(work_type, needs):
        return Shortfall("gpu", f"{subject} runs {gpu_jobs[0].job}, and the item needs exclusive use of a GPU")
    if len(gpu_jobs) >= limits.jobs_per_gpu:
        return Shortfall("gpu", f"{subject} runs {len(gpu_jobs)} jobs, which is the limit (`limits.jobs_per_gpu`)")
    reserved_bytes = sum(job.needs.vram_bytes for job in gpu_jobs)
    free_bytes = gpu.memory_bytes - gpu.foreign_bytes - reserved_bytes
    has_enough_memory = free_bytes >= max(needs.vram_bytes, 1)
    if has_enough_memory and is_taken_by_other_programs(gpu, sharing, limits):
        return _describe_gpu_taken_by_other_programs(peer, gpu, subject)
    text = f"{subject} has {_format_available(free_bytes)} of memory"
    uses = {
        "about {} for a desktop": sharing.desktop_bytes,
        "about {} for processes outside the cluster": gpu.foreign_bytes - sharing.desktop_bytes,
        "{} that jobs reserve": reserved_bytes,
    }
    if deductions := [use.format(_format_required(size)) for use, size in uses.items() if size > 0]:
        text += f" left ({_format_available(gpu.memory_bytes)}, less {' and '.join(deductions)})"
    if needs.vram_bytes:
        text += f" instead of {_format_required(needs.vram_bytes)}"
    return Shortfall("gpu", text, requirement="vram_bytes", available=max(free_bytes, 0))


def _describe_gpu_taken_by_other_programs(peer: Peer, gpu: Gpu, subject: str) -> Shortfall:
    sharing = peer.get_gpu_sharing(gpu.uuid)
    size = _format_required(gpu.foreign_bytes - sharing.desktop_bytes)
    text = f"processes outside the cluster use about {size} of {subject}"
    if sharing.single_process:
        remedy = "stop them, or run `nvidia-smi --compute-mode=DEFAULT` as root on the node"
        return Shortfall("gpu", f"{text}, which is in exclusive compute mode", remedy)
    command = f"ringrift-node settings change limits tolerated_gpu_bytes={size.replace(',', '').replace(' ', '')}"
    remedy = f"stop them, or run `{command}` to use the GPU beside them"
    return Shortfall("gpu", f"{text}, and the item needs exclusive use of a GPU", remedy)


def _count_gpus(count: int, adjective: str) -> str:
    return f"{count or 'no'} {adjective}GPU{'s' * (count > 1)}"


def _format_required(size_bytes: int) -> str:
    return f"{-(-size_bytes // MIB):,} MiB"


def _format_available(size_bytes: int) -> str:
    return f"{max(size_bytes, 0) // MIB:,} MiB"
