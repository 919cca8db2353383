"""The rules that decide whether a work item can run now, and whether a given node can run it.

The state machine refuses placements that violate these rules, the scheduler filters by them, and the `why` command
displays them, so all three always agree. The state machine stores the text of a refusal, so the
sentences of `find_item_obstacle` and `find_node_obstacle` must not change.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence

from statemachine.cluster.reliability import is_node_reliable
from statemachine.conditions import Condition
from statemachine.feature_levels import OBSOLETE_ITEM_CHECKS
from statemachine.origins import is_pipeline_item
from statemachine.schema.jobs import LIVE_JOB, Desired, Job
from statemachine.schema.peers import SSH, Peer, PeerStatus
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings import Limits
from statemachine.state import State
from statemachine.types import Gpu, GpuSharing, Needs, PeerFacts
from statemachine.work.replaced_jobs import (
    awaits_replacement,
    is_result_awaited,
    list_competing_jobs,
    list_reinstatable_jobs,
)
from statemachine.work.window import all_item_inputs

#: Work types of which only one item per config may run at a time.
EXCLUSIVE_TYPES = frozenset({"training", "initial"})
#: Work types whose jobs have exclusive use of their GPUs, regardless of how much VRAM they reserve.
WHOLE_GPU_TYPES = frozenset({"training"})
#: The label that reserves an SSH host for tournaments.
TOURNAMENT = "tournament"


def find_item_obstacle(
    state: State, work: Work, now_ms: int, count_live_jobs: Callable[[str, str], int] | None = None
) -> Condition | None:
    """Return the reason that a pending item cannot run on any node, if any.

    `count_live_jobs` counts the jobs of a work type and config. A scheduling pass uses it to include its planned jobs.
    """
    spec = work.spec
    count_live_jobs = count_live_jobs or state.index.count_live_jobs
    if spec.config in state.paused_configs and is_pipeline_item(work):
        return Condition(
            "config_paused", f"{spec.config} is paused", f"run `ringrift-node resume {spec.config}` to continue"
        )
    if work.ready_at_ms > now_ms:
        wait_s = (work.ready_at_ms - now_ms + 999) // 1000
        return Condition("backoff", f"the next attempt is delayed for {wait_s} s; last error: {work.reason}")
    for name in spec.depends_on:
        dependency = state.work.get(name)
        if dependency is None:
            return Condition("dependency_missing", f"it depends on {name!r}, which does not exist")
        if dependency.status is not WorkStatus.COMPLETED:
            if is_result_awaited(state, dependency):
                return Condition("dependency", f"it depends on {name!r}, which may still be running on a silent node")
            return Condition("dependency", f"it depends on {name!r}, which is {dependency.status}")
    for job in list_competing_jobs(state, work) if work.replacements else ():
        # A job that has returned after its loss may be about to deliver its result, even if it must stop.
        may_deliver = job.desired is Desired.RUN or job.returned_at_ms
        if may_deliver and is_node_reliable(state.peers[job.peer]) and not awaits_replacement(state, work, job):
            detail = f"{job.peer} still runs" if job.late else f"{job.peer} has returned, and still runs"
            return Condition("job_returned", f"{detail} {job.job}")
    if spec.work_type in EXCLUSIVE_TYPES and count_live_jobs(spec.work_type, spec.config):
        return Condition(
            "exclusive", f"another {spec.work_type} job for {spec.config or 'no config'} is already running"
        )
    if spec.work_type in EXCLUSIVE_TYPES and (rival := _find_returnable_job_of_other_item(state, work)):
        return Condition("exclusive", f"the {spec.work_type} job {rival.job} continues if {rival.peer} returns")
    return None


def _find_returnable_job_of_other_item(state: State, work: Work) -> Job | None:
    """A replaced job is not counted as live, but its reinstatement must not give a config two exclusive jobs."""
    for job in map(state.jobs.__getitem__, sorted(state.index.replaced_jobs)):
        is_rival = job.work != work.work and (job.work_type, job.config) == (work.spec.work_type, work.spec.config)
        if is_rival and job in list_reinstatable_jobs(state, state.work[job.work]):
            return job
    return None


def find_unavailable_input_obstacle(work: Work, unserved: Callable[[str], bool]) -> Condition | None:
    """Return an obstacle if one of an item's inputs is registered but no reachable node can serve it.

    This applies only to agents. Claims are not refused, because an external worker may have its own copy of the file.
    """
    for required_input in work.spec.inputs:
        if unserved(required_input.digest):
            text = f"no live node has its input {required_input.name!r} (artifact {required_input.digest[:12]})"
            return Condition("input_unserved", text)
    if unavailable := next(filter(unserved, work.window or ()), ""):
        text = f"artifact {unavailable[:12]} in its training window is not available on any live node"
        return Condition("input_unserved", text)
    return None


def missing_input_error(state: State, item: Work) -> str:
    """Describe the first input of an item that is not a registered artifact, or return "" if there is none.

    An item without a template is exempt, because the external worker that claims it may have its own copy of the file.
    """
    if not state.cluster.supports(OBSOLETE_ITEM_CHECKS) or not item.spec.template:
        return ""
    for file in all_item_inputs(state.artifacts, item):
        if file.digest not in state.artifacts:
            return f"its input {file.name!r} (artifact {file.digest}) has been deleted or was never uploaded"
    return ""


def find_node_obstacle(
    peer: Peer, work_type: str, needs: Needs, held: Iterable[Job], limits: Limits, lacked: Collection[str] = ()
) -> Condition | None:
    """Return the reason that a node cannot run a job with these requirements in addition to its `held` jobs, if any.

    `lacked` lists the programs that the job needs and that are missing on at least one node.
    """
    facts = peer.facts
    if peer.left:
        return Condition("peer_left", f"{peer.peer} has left: {peer.left}")
    if peer.status is not PeerStatus.ALIVE:
        return Condition(f"peer_{peer.status}", f"{peer.peer} is {peer.status}")
    if not is_node_reliable(peer):
        return Condition("peer_disconnected", f"the leader has no connection to {peer.peer}")
    if peer.draining:
        return Condition("draining", f"{peer.peer} is being drained: {peer.drain_reason or 'requested by an operator'}")
    if peer.held_until_ms:
        return Condition("held", f"{peer.peer} is temporarily quarantined: {peer.held_reason}")
    if facts.not_ready:
        return Condition("not_ready", f"{peer.peer} is not accepting jobs: {facts.not_ready}")
    if needs.peers and peer.peer not in needs.peers:
        return Condition("not_chosen", f"{peer.peer} is not in the list of allowed nodes: {', '.join(needs.peers)}")
    missing = [label for label in needs.labels if label not in facts.labels]
    if missing:
        return Condition("label", f"{peer.peer} lacks required labels: {', '.join(missing)}")
    for name in lacked:
        if reason := peer.lacking.get(name):
            return Condition("program", f"{peer.peer} cannot run the item's program: {reason}")
    jobs = [job for job in held if job.actual in LIVE_JOB]
    if len(jobs) >= limits.jobs_per_peer:
        return Condition("job_cap", f"{peer.peer} has reached its job limit (running: {len(jobs)})")
    slots = sum(job.needs.cpu_slots for job in jobs if not job.needs.gpus)
    if not needs.gpus and slots + needs.cpu_slots > facts.cpu_slots:
        required = f", and the item needs {needs.cpu_slots}" if needs.cpu_slots > 1 else ""
        return Condition("slots", f"{peer.peer} is using {slots} of {facts.cpu_slots} CPU slots{required}")
    ram = sum(job.needs.ram_bytes for job in jobs)
    if needs.ram_bytes and ram + needs.ram_bytes > facts.ram_bytes:
        text = f"{peer.peer} has {_format_gib(ram)} of {_format_gib(facts.ram_bytes)} GiB of RAM reserved"
        return Condition("ram", f"{text}, and the item needs {_format_gib(needs.ram_bytes)} GiB")
    disk = sum(job.needs.disk_bytes for job in jobs)
    if needs.disk_bytes and disk + needs.disk_bytes > facts.disk_free_bytes:
        text = (
            f"{peer.peer} has {_format_gib(disk)} of {_format_gib(facts.disk_free_bytes)} GiB "
            "of free disk space reserved"
        )
        return Condition("disk", f"{text}, and the item needs {_format_gib(needs.disk_bytes)} GiB")
    if needs.gpus:
        free = free_gpus(peer, work_type, needs, jobs, limits)
        if len(free) < needs.gpus:
            text = f"{peer.peer} has too few suitable GPUs ({len(free)} free, {needs.gpus} needed)"
            return Condition("gpu", text + _describe_out_of_service_gpus(peer))
    return None


def find_placement_obstacle(
    peer: Peer, work_type: str, needs: Needs, held: Iterable[Job], limits: Limits, lacked: Collection[str] = ()
) -> Condition | None:
    """Return the reason that the scheduler will not place a job with these requirements on a node, if any.

    This adds three rules to `find_node_obstacle`, none of which the state machine enforces. A tournament host gets
    other work only if the item selects it by name or by label. A multi-GPU job cannot use MIG instances. Self-play on
    GPUs reserves cores.
    """
    is_tournament_host = peer.role == SSH and TOURNAMENT in peer.facts.labels
    if is_tournament_host and peer.peer not in needs.peers and not {SSH, TOURNAMENT}.intersection(needs.labels):
        cause = f"{peer.peer} is reserved for tournaments by its label"
        return Condition("tournament_host", cause, "list it in `peers` to run other work on it")
    jobs = list(held)
    obstacle = find_node_obstacle(peer, work_type, needs, jobs, limits, lacked)
    if obstacle is None and needs.gpus > 1:
        whole_gpus = len(list_schedulable_free_gpus(peer, work_type, needs, jobs, limits))
        if whole_gpus < needs.gpus:
            text = f"{peer.peer} has too few suitable whole GPUs ({whole_gpus} free, {needs.gpus} needed)"
            return Condition("gpu", f"{text}; a program can use only one MIG instance")
    if obstacle is None:
        live_jobs = [job for job in jobs if job.actual in LIVE_JOB]
        if shortage := describe_core_shortage(peer.facts, work_type, needs, live_jobs):
            return Condition("cores", f"{peer.peer} has too few free cores: {shortage}")
    return obstacle


def is_worker_eligible(needs: Needs, worker: str, peer: Peer | None) -> bool:
    """Return whether an external worker satisfies a work item's node and label constraints. It never joins a gang.

    `peer` is the node with the same name as the worker, or None. The worker checks all other requirements itself.
    """
    if needs.nodes > 1 or (needs.peers and worker not in needs.peers):
        return False
    return not needs.labels or (peer is not None and set(needs.labels).issubset(peer.facts.labels))


def needs_whole_gpu(work_type: str, needs: Needs) -> bool:
    """Return whether a job needs exclusive GPUs, which is true for training jobs and jobs that reserve no VRAM."""
    return work_type in WHOLE_GPU_TYPES or not needs.vram_bytes


def free_gpus(peer: Peer, work_type: str, needs: Needs, held: Iterable[Job], limits: Limits) -> list[str]:
    """Return the UUIDs of usable GPUs with capacity for a job with these requirements, most free memory first.

    Memory used by processes outside the cluster is not free.
    """
    reserved: dict[str, int] = {}
    sharers: dict[str, int] = {}
    for job in held:
        reserved_bytes = 2**62 if needs_whole_gpu(job.work_type, job.needs) else job.needs.vram_bytes
        for uuid in job.gpus:
            reserved[uuid] = reserved.get(uuid, 0) + reserved_bytes
            sharers[uuid] = sharers.get(uuid, 0) + 1
    drained = {drain.gpu for drain in peer.gpu_drains}
    exclusive = needs_whole_gpu(work_type, needs)
    candidates = []
    for gpu in peer.facts.gpus:
        job_count = sharers.get(gpu.uuid, 0)
        if gpu.fault or gpu.uuid in drained or job_count >= limits.jobs_per_gpu:
            continue
        free_bytes = gpu.memory_bytes - gpu.foreign_bytes - reserved.get(gpu.uuid, 0)
        if free_bytes <= 0 or free_bytes < needs.vram_bytes:
            continue
        sharing = peer.get_gpu_sharing(gpu.uuid)
        if (exclusive or sharing.single_process) and (job_count or is_taken_by_other_programs(gpu, sharing, limits)):
            continue
        candidates.append((-free_bytes, gpu.uuid))
    return [uuid for _, uuid in sorted(candidates)]


def is_taken_by_other_programs(gpu: Gpu, sharing: GpuSharing, limits: Limits) -> bool:
    """Return whether programs outside the cluster prevent exclusive use of a GPU. A desktop does not."""
    # In exclusive compute mode, the driver itself refuses a second process.
    tolerated_bytes = 0 if sharing.single_process else limits.tolerated_gpu_bytes
    return gpu.foreign_bytes - sharing.desktop_bytes > tolerated_bytes


def list_schedulable_free_gpus(
    peer: Peer, work_type: str, needs: Needs, held: Iterable[Job], limits: Limits
) -> list[str]:
    """Return the free GPUs that the scheduler may choose from.

    MIG instances are excluded for multi-GPU jobs, because CUDA exposes only one MIG instance to a process.
    """
    free = free_gpus(peer, work_type, needs, held, limits)
    if needs.gpus < 2:
        return free
    instances = {gpu.uuid for gpu in peer.facts.gpus if gpu.part_of}
    return [uuid for uuid in free if uuid not in instances]


def count_node_cores(facts: PeerFacts) -> int:
    """Return the cores that a node's jobs share. A provider's offer states only its slots."""
    return max(facts.cpu_cores, facts.cpu_slots)


def asks_for_cores(work_type: str, needs: Needs) -> bool:
    """Return whether a job is self-play on a GPU that reserves CPU cores, because its speed depends on them.

    Machines differ widely in their cores per GPU, so `cpu_slots` is an upper limit for such a job, and never keeps it
    off an idle node. Other GPU jobs reserve no cores, so that training and gating matches never wait for them.
    """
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


def _format_gib(count: int) -> str:
    whole, tenths = divmod((10 * count + 2**29) >> 30, 10)
    return f"{whole}.{tenths}"


def _describe_out_of_service_gpus(peer: Peer) -> str:
    """Return a message suffix that explains why a node's GPUs are out of service, or "" if none are."""
    reasons = {drain.gpu: f"drained: {drain.reason or 'requested by an operator'}" for drain in peer.gpu_drains}
    reasons |= {gpu.uuid: gpu.fault for gpu in peer.facts.gpus if gpu.fault}
    return "".join(f"; {uuid} is out of service ({reason})" for uuid, reason in sorted(reasons.items())[:3])
