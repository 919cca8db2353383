"""Assigns pending work items to nodes and to external workers, by creating a job with a new fencing token."""

from __future__ import annotations

from collections.abc import Iterator
from heapq import merge
from itertools import islice

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from statemachine.accounting import price_shares, speeds
from statemachine.commands.work import ClaimWork, PlaceWork
from statemachine.errors import Code, Refused
from statemachine.feature_levels import COMMAND_RESULTS, GPU_JOB_CORES, JOB_REPLACEMENT, RETURNING_JOBS, START_LEASES
from statemachine.schema.jobs import Actual, Desired, Job
from statemachine.schema.work import Work, WorkStatus
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import Needs
from statemachine.work import project_versions
from statemachine.work.eligibility import (
    EXCLUSIVE_TYPES,
    count_granted_slots,
    find_item_obstacle,
    find_node_obstacle,
    free_gpus,
    is_worker_eligible,
)
from statemachine.work.excluded_nodes import is_job_refused
from statemachine.work.overlaps import may_outlast_lease
from statemachine.work.queue import refuse_illegal_status_change
from statemachine.work.window import all_item_inputs

#: Maximum number of pending items that a claim examines at the front of each (work type, config) queue.
CLAIM_SCAN = 512
#: An external worker is considered inactive after this long without a claim, unless it is still running a job.
WORKER_ACTIVE_MS = 600_000
#: Maximum number of external workers whose most recent claim is remembered.
MAX_TRACKED_WORKERS = 1024
#: Minimum length of a shortened lease, in heartbeat intervals, so that one missed heartbeat does not end it.
MIN_LEASE_HEARTBEATS = 3
#: Aliases for speed: each lookup of an enum member on its class costs a Python call.
_CLAIMED, _RUN, _GRANTED = WorkStatus.CLAIMED, Desired.RUN, Actual.PENDING


@handles(ClaimWork)
def claim_work_items(txn: Txn, cmd: ClaimWork) -> list[dict[str, object]]:
    """Assign the most urgent pending items to an external worker, which runs them and renews their leases.

    Repeating a claim ID returns the same jobs.
    """
    recent_claims = txn.state.latest_claims
    recent_claims.pop(cmd.peer, None)
    recent_claims[cmd.peer] = txn.now_ms, cmd
    if len(recent_claims) > MAX_TRACKED_WORKERS:
        del recent_claims[next(iter(recent_claims))]
    claimed_job_ids = txn.state.index.claims.get(cmd.claim)
    if claimed_job_ids:
        jobs = [txn.jobs.require(job) for job in claimed_job_ids]
        if jobs[0].peer != cmd.peer:
            raise Refused(
                Code.CONFLICT, f"claim ID {cmd.claim!r} is already used by {jobs[0].peer!r}; choose another ID"
            )
        return [build_claim_response(txn.state, job, txn.work.require(job.work)) for job in jobs]
    if txn.cluster.paused:
        raise Refused(Code.PAUSED, f"the cluster is paused: {txn.cluster.pause_reason or 'requested by an operator'}")
    peer = txn.peers.get(cmd.peer)
    if peer is not None and peer.draining:
        raise Refused(Code.INELIGIBLE, f"node {cmd.peer!r} is being drained and is not accepting jobs")
    if peer is not None and peer.held_until_ms:
        raise Refused(Code.INELIGIBLE, f"node {cmd.peer!r} is temporarily quarantined: {peer.held_reason}")
    response: list[dict[str, object]] = []
    exclusive: set[tuple[str, str]] = set()
    for _, _, name in _iterate_claimable_queue_entries(txn, cmd):
        item = txn.work.rows[name]
        if find_item_obstacle(txn.state, item, txn.now_ms) is not None:
            continue
        if item.is_ad_hoc:
            continue  # A claim does not include the command, and cannot guarantee that it runs at most once.
        spec = item.spec
        if spec.gauntlet and _is_node_excluded_from_test(txn.state, cmd.peer, spec.gauntlet):
            continue
        if is_job_refused(txn.state, spec.work_type, spec.config, cmd.peer):
            continue
        has_requirements = spec.needs is not None or spec.template
        if has_requirements and not is_worker_eligible(txn.state.resource_needs(spec), cmd.peer, peer):
            continue
        if spec.work_type in EXCLUSIVE_TYPES:
            if (spec.work_type, spec.config) in exclusive:
                continue
            exclusive.add((spec.work_type, spec.config))
        job = create_fenced_job(txn, item, peer=cmd.peer, incarnation=0, claim=cmd.claim, gpus=(), placed="claimed")
        response.append(build_claim_response(txn.state, job, item))
        if len(response) >= cmd.limit:
            break
    return response


def _is_node_excluded_from_test(state: State, node: str, test_name: str) -> bool:
    test = state.plans.get(test_name) or state.gauntlets.get(test_name)
    if test is None or not test.review:
        return False
    return any(exclusion.node == node for exclusion in test.review.excluded)


def has_active_external_worker(state: State, work_type: str, config: str) -> bool:
    """Return whether an external worker that claims this work type and config is recently active or running a job."""
    since = state.now_ms - WORKER_ACTIVE_MS
    # The API calls this function on its own thread, while the consensus thread records claims.
    for worker, (claimed_at_ms, claim) in state.latest_claims.copy().items():
        accepts_work_type = not claim.work_types or work_type in claim.work_types
        accepts_config = not claim.configs or config in claim.configs
        is_active = claimed_at_ms >= since or worker in state.index.live_jobs
        if accepts_work_type and accepts_config and is_active:
            return True
    return False


def _iterate_claimable_queue_entries(txn: Txn, cmd: ClaimWork) -> Iterator[tuple[int, int, str]]:
    """Return the queue entries that match a claim, most urgent first across all requested work types and configs."""
    classes = txn.state.index.classes
    queues: list[Iterator[tuple[int, int, str]]] = []
    # A claim without work types or configs accepts all of them. Duplicates must not add a queue twice.
    work_types = dict.fromkeys(cmd.work_types) or classes
    for work_type in work_types:
        groups = classes.get(work_type)
        if groups is None:
            continue
        configs = dict.fromkeys(cmd.configs) or groups
        queues += [islice(groups[config].queue, CLAIM_SCAN) for config in configs if config in groups]
    return queues[0] if len(queues) == 1 else merge(*queues)


def build_claim_response(state: State, job: Job, item: Work) -> dict[str, object]:
    """Build the job description that is returned to the external worker that claimed the job."""
    spec = item.spec
    inputs = {}
    if spec.inputs or item.window:
        inputs = {file.name: file.digest for file in all_item_inputs(state.artifacts, item)}
    return {
        "job": job.job,
        "fence": job.fence,
        "work": spec.work,
        "work_type": spec.work_type,
        "config": spec.config,
        "params": speeds.get_params_with_job_game_count(item, job),
        "inputs": inputs,
        "attempt": item.attempts + 1,
        "lease_ms": job.lease_ms,
        "timeout_ms": job.timeout_ms,
    }


@handles(PlaceWork)
def assign_item_to_node(txn: Txn, cmd: PlaceWork) -> dict[str, object]:
    """Assign a pending work item to a node's agent, if the placement is still valid."""
    item = txn.work.require(cmd.work)
    node_count = check_placement(txn, item, cmd).nodes
    if node_count > 1:
        raise Refused(Code.INVALID, f"work item {cmd.work!r} needs {node_count} nodes, but was given only {cmd.peer!r}")
    job = create_fenced_job(
        txn, item, peer=cmd.peer, incarnation=cmd.incarnation, claim="", gpus=cmd.gpus, placed=cmd.reason
    )
    return {"job": job.job, "fence": job.fence}


def check_placement(txn: Txn, item: Work, cmd: PlaceWork) -> Needs:
    """Refuse a placement unless the item can start on that node and those GPUs now. Return the item's requirements."""
    refuse_illegal_status_change(item, WorkStatus.CLAIMED)
    if txn.cluster.paused:
        raise Refused(Code.PAUSED, f"the cluster is paused: {txn.cluster.pause_reason or 'requested by an operator'}")
    peer = txn.peers.require(cmd.peer)
    if peer.incarnation != cmd.incarnation:
        raise Refused(
            Code.STALE_INCARNATION,
            f"node {cmd.peer!r} is at incarnation {peer.incarnation}, but the placement is for "
            f"incarnation {cmd.incarnation}",
        )
    if not item.spec.template:
        raise Refused(
            Code.INELIGIBLE,
            f"work item {cmd.work!r} has no template, so no agent can start it; claim it from an external worker, "
            "or add it again with a template",
        )
    state = txn.state
    if is_job_refused(state, item.spec.work_type, item.spec.config, cmd.peer):
        raise Refused(Code.INELIGIBLE, f"node {cmd.peer!r} is excluded from the jobs of {item.spec.config!r}")
    needs = state.resource_needs(item.spec)
    live_jobs = [txn.jobs.require(j) for j in state.index.live_jobs_of(cmd.peer)]
    obstacle = find_item_obstacle(state, item, txn.now_ms)
    if obstacle is None:
        spec = item.spec
        missing_programs = project_versions.programs_missing_on_nodes(state, spec.template, spec.config, spec.version)
        obstacle = find_node_obstacle(peer, item.spec.work_type, needs, live_jobs, state.limits, missing_programs)
    if obstacle is not None:
        raise Refused(Code.INELIGIBLE, f"work item {cmd.work!r} cannot run on {cmd.peer!r}: {obstacle.sentence}")
    gpu_count = needs.gpus
    free = free_gpus(peer, item.spec.work_type, needs, live_jobs, state.limits) if gpu_count else []
    if len(cmd.gpus) != gpu_count or len(set(cmd.gpus)) != gpu_count or not set(free).issuperset(cmd.gpus):
        raise Refused(
            Code.INVALID,
            f"invalid GPU assignment {list(cmd.gpus)} for work item {cmd.work!r}: "
            f"expected {gpu_count} of the GPUs that "
            f"are free on {cmd.peer!r}, which are {free}",
        )
    return needs


def create_fenced_job(
    txn: Txn, item: Work, *, peer: str, incarnation: int, claim: str, gpus: tuple[str, ...], placed: str
) -> Job:
    """Create a work item's next job, with a fencing token that has never been used."""
    spec = item.spec
    timing = txn.state.timing
    now = txn.now_ms
    name = f"{spec.work}.{item.grants + 1}"
    sharers = speeds.count_jobs_sharing_gpus(txn, peer, gpus) if gpus else 1
    games: int | UnsetType = UNSET
    if "games" in spec.params:
        device = speeds.job_device_name(txn.state, peer, gpus, claim)
        games = speeds.choose_games_per_job(txn, item, device, peer, sharers)
    version: str | UnsetType = UNSET
    if item.reproduces and item.reproduces.version:
        version = item.reproduces.version
    elif spec.template:
        version = project_versions.version_for_template_name(txn.state, spec.template, spec.config, spec.version)
    needs = txn.state.resource_needs(spec)
    if gpus and txn.cluster.supports(GPU_JOB_CORES):
        granted_slots = count_granted_slots(txn.peers.require(peer).facts, spec.work_type, needs)
        needs = replace(needs, cpu_slots=granted_slots)
    lease_ms = timing.lease_duration_ms(spec.work_type)
    if needs.nodes > 1:
        # A gang is requeued only when every member has ended, so a lost member's lease delays the next attempt.
        lease_ms = min(lease_ms, max(timing.gang_lease_ms, MIN_LEASE_HEARTBEATS * timing.heartbeat_ms))
    full_lease_ms: int | UnsetType = UNSET
    if not claim and txn.cluster.supports(START_LEASES):
        # A silent node may have started its job, so only a short lease makes it safe to requeue the item early.
        start_lease_ms = max(timing.start_within_ms, MIN_LEASE_HEARTBEATS * timing.heartbeat_ms)
        # The agent must ask for the full lease before it starts the program. Until then, the job can be revoked.
        if start_lease_ms < lease_ms or txn.cluster.supports(JOB_REPLACEMENT):
            lease_ms, full_lease_ms = min(start_lease_ms, lease_ms), lease_ms
    outlasts_lease = not claim and txn.cluster.supports(RETURNING_JOBS) and may_outlast_lease(txn.state, item, needs)
    job = Job(
        job=name,
        work=spec.work,
        work_type=spec.work_type,
        config=spec.config,
        peer=peer,
        incarnation=incarnation,
        fence=txn.next_fence(),
        desired=_RUN,
        actual=_GRANTED,
        granted_at_ms=now,
        lease_ms=lease_ms,
        renewed_at_ms=now,
        needs=needs,
        timeout_ms=item.timeout_ms or timing.job_timeout_ms(spec.work_type),
        claim=claim,
        gpus=gpus,
        placed=placed,
        games=games,
        sharers=sharers if sharers > 1 else UNSET,
        version=version,
        full_lease_ms=full_lease_ms,
        outlasts_lease=outlasts_lease or UNSET,
        keeps_results=(item.is_ad_hoc and txn.cluster.supports(COMMAND_RESULTS)) or UNSET,
        price_share=price_shares.open_share(txn, peer, needs, gpus) if peer in txn.prices.rows else UNSET,
    )
    txn.jobs.put(name, job)
    txn.work.change(spec.work, status=_CLAIMED, job=name, grants=item.grants + 1)
    if item.reinstated_job:
        txn.work.change(spec.work, reinstated_job="")
    txn.emit("WorkClaimed", spec.work, job=name, peer=peer, **txn.work_event_details(spec))
    return job
