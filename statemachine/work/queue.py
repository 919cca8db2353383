"""The work queue and the state transitions of work items.

pending -> claimed -> running -> completed
pending -> cancelled | expired
claimed, running -> pending              the job failed and attempts remain (see `retries`)
claimed, running -> failed               no attempts remain (see `retries`)
failed, cancelled, expired -> pending    an operator retried the item
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import islice

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from statemachine import stored_texts
from statemachine.accounting import speeds
from statemachine.commands.work import AddWork, AddWork2, AddWork3, CancelWork, ClaimWork, PlaceWork, RetryWork
from statemachine.errors import Code, Refused
from statemachine.schema.jobs import LIVE_JOB, Actual, Desired, Job
from statemachine.schema.work import LIVE_WORK, OPEN_WORK, WORK_TRANSITIONS, Work, WorkStatus
from statemachine.state import DEPENDENTS_LEVEL, State, Txn
from statemachine.types import Input, Needs, Take, is_valid_id
from statemachine.work import chains, checkpoints, gang_members, project_versions
from statemachine.work import window as work_window
from statemachine.work.eligibility import EXCLUSIVE_TYPES, allows_worker, free_gpus, item_obstacle, peer_obstacle
from statemachine.work.window import all_item_inputs

#: Maximum number of pending items that a claim examines at the front of each (work type, config) queue.
CLAIM_SCAN = 512
#: An external worker is considered inactive after this long without a claim, unless it is still running a job.
WORKER_ACTIVE_MS = 600_000
#: Maximum number of external workers whose most recent claim is remembered.
MAX_TRACKED_WORKERS = 1024


#: Aliases for speed: each lookup of an enum member on its class costs a Python call.
_PENDING, _CLAIMED, _COMPLETED = WorkStatus.PENDING, WorkStatus.CLAIMED, WorkStatus.COMPLETED
_RUN, _GRANTED = Desired.RUN, Actual.PENDING


def check_transition(item: Work, to: WorkStatus) -> None:
    if (item.status, to) not in WORK_TRANSITIONS:
        raise Refused(Code.ILLEGAL_TRANSITION, f"work item {item.work!r} is {item.status} and cannot become {to}")


def _content_conflict(work: str) -> Refused:
    return Refused(Code.CONFLICT, f"work item {work!r} already exists with different content; choose another ID")


def add(
    txn: Txn, cmd: AddWork, takes: tuple[Take, ...] | UnsetType = UNSET, window: tuple[str, ...] | UnsetType = UNSET
) -> dict[str, object]:
    """Queue a work item. Adding an identical item with the same ID has no effect."""
    existing = txn.work.get(cmd.work)
    if existing is not None:
        if replace(existing.spec, at_ms=0) == replace(cmd, at_ms=0):
            return {"work": cmd.work, "status": existing.status, "repeat": True}
        raise _content_conflict(cmd.work)
    if not (is_valid_id(cmd.work) and is_valid_id(cmd.work_type)):
        raise Refused(
            Code.INVALID,
            f"invalid work ID {cmd.work!r} or type {cmd.work_type!r}: both must start with a letter or digit and "
            "contain only letters, digits and ._:@/+-",
        )
    state = txn.state
    group = state.index.group(cmd.work_type, cmd.config)
    if group is not None and group.counts[_PENDING] >= state.limits.pending_per_class:
        raise Refused(
            Code.LIMIT,
            f"the queue for {cmd.work_type} {cmd.config} is full (pending items: {group.counts[_PENDING]}); "
            "wait for some items to finish, or raise limits.pending_per_class",
        )
    if cmd.unique and (holder := state.index.unique.get(cmd.unique)):
        raise Refused(Code.CONFLICT, f"work item {holder!r} already has the unique name {cmd.unique!r}")
    if cmd.template and state.template(cmd.template) is None:
        raise Refused(
            Code.INVALID, f"setting template/{cmd.template} does not exist; add it or specify another template"
        )
    if cmd.asks_for_gang and not cmd.template:
        raise Refused(
            Code.INVALID,
            f"work item {cmd.work!r} needs several nodes, which an external worker cannot provide; specify a template",
        )
    if cmd.work in cmd.depends_on:
        raise Refused(Code.INVALID, f"work item {cmd.work!r} cannot depend on itself")
    if cmd.depends_on:
        check_dependencies(txn, cmd)
    now = txn.now_ms
    txn.work.put(
        cmd.work,
        Work(
            spec=cmd,
            status=_PENDING,
            seq=txn.next_seq(),
            created_at_ms=now,
            ready_at_ms=now,
            expires_at_ms=now + cmd.ttl_ms if cmd.ttl_ms else 0,
            takes=takes,
            window=window,
        ),
    )
    txn.emit("WorkQueued", cmd.work, type=cmd.work_type, config=cmd.config)
    return {"work": cmd.work, "status": "pending"}


def _to_stored_spec(cmd: AddWork) -> AddWork:
    """Convert a newer version of the command to the plain `AddWork` that is stored in the row."""
    return AddWork(*(getattr(cmd, name) for name in AddWork.__struct_fields__))


def add_with_window(txn: Txn, cmd: AddWork3) -> dict[str, object]:
    """Queue an item that reads the current training window of its config."""
    window = tuple(
        file.digest for file in work_window.select_training_window(txn.state, cmd.config, cmd.window_games, there=True)
    )
    if not window:
        raise Refused(Code.CONFLICT, f"work item {cmd.work!r} needs games of {cmd.config}, but no live node has any")
    return add(txn, _to_stored_spec(cmd), window=window)


def add_chained_item(txn: Txn, cmd: AddWork2) -> dict[str, object]:
    """Queue a work item that uses the outputs of its dependencies as inputs."""
    names = {take.name for take in cmd.takes}
    level = txn.cluster.feature_level
    collides = any(chains.is_taken_input(take, i.name, level) for take in cmd.takes for i in cmd.inputs)
    if collides or len(names | {i.name for i in cmd.inputs}) < len(cmd.takes) + len(cmd.inputs):
        raise Refused(Code.INVALID, f"work item {cmd.work!r} has two inputs with the same name")
    if undeclared := {take.work for take in cmd.takes}.difference(cmd.depends_on):
        raise Refused(
            Code.INVALID,
            f"work item {cmd.work!r} uses an output of {min(undeclared)!r} but does not list it in depends_on",
        )
    spec = _to_stored_spec(cmd)
    existing = txn.work.get(cmd.work)
    if existing is not None:
        explicit_inputs = tuple(
            i for i in existing.spec.inputs if not any(chains.is_taken_input(take, i.name, level) for take in cmd.takes)
        )
        if existing.takes == cmd.takes and replace(existing.spec, inputs=explicit_inputs, at_ms=0) == replace(
            spec, at_ms=0
        ):
            return {"work": cmd.work, "status": existing.status, "repeat": True}
        raise _content_conflict(cmd.work)
    response = add(txn, spec, cmd.takes)
    if error := add_dependency_outputs(txn, txn.work.require(cmd.work)):
        raise Refused(Code.INVALID, error)
    return response


def add_dependency_outputs(txn: Txn, item: Work) -> str:
    """Add the outputs of completed dependencies to an item's inputs. Return an error if one is missing, or else ""."""
    inputs, level = item.spec.inputs, txn.cluster.feature_level
    for take in item.takes or ():
        producer = txn.work.get(take.work)
        is_taken = any(chains.is_taken_input(take, i.name, level) for i in item.spec.inputs)
        if is_taken or producer is None or producer.status is not _COMPLETED:
            continue
        outputs = txn.jobs.require(producer.job).outputs
        matching = chains.select_outputs(take, outputs, level)
        if not matching:
            output_paths = ", ".join(output.path for output in outputs[:10]) or "nothing"
            return stored_texts.OUTPUT_MISSING.render(
                txn, producer=take.work, output=take.output or "file", consumer=item.work, paths=output_paths
            )
        inputs = (*inputs, *(Input(name, output.digest) for name, output in matching.items()))
    if len(inputs) > chains.MAX_INPUTS and level >= chains.LEVEL:
        return (
            f"work item {item.work!r} would have {len(inputs)} inputs, but the limit is {chains.MAX_INPUTS}; declare "
            "the previous stage's files as one directory"
        )
    if inputs is not item.spec.inputs:
        txn.work.change(item.work, spec=replace(item.spec, inputs=inputs))
    return ""


def pass_outputs_to_dependents(txn: Txn, producer: str) -> None:
    """Pass a completed item's outputs to its dependents, and cancel those that need an output that is missing."""
    if producer not in txn.state.index.dependents:
        return
    for dependent in pending_dependents(txn, producer):
        if error := add_dependency_outputs(txn, dependent):
            cancel_work_item(txn, CancelWork(dependent.work, error[:256]))


def pending_dependents(txn: Txn, dependency: str) -> Iterator[Work]:
    """Return the pending work items that depend on the given item."""
    names: Iterable[str] = txn.state.index.dependents.get(dependency, ())
    if txn.cluster.feature_level >= DEPENDENTS_LEVEL:
        # Sort for determinism: a retry moves an item to the end of the index, but snapshots do not preserve that order.
        names = sorted(names, key=lambda name: txn.work.require(name).seq)
    return (item for name in names if (item := txn.work.require(name)).status is _PENDING)


def cancel_dependents(txn: Txn, item: Work) -> None:
    """Cancel all direct and indirect dependents of a work item that finished without a result."""
    if txn.cluster.feature_level < DEPENDENTS_LEVEL:
        return
    reason = stored_texts.DEPENDENCY_ENDED.render(txn, dependency=item.work, status=item.status, reason=item.reason)[
        :1024
    ]
    names = [item.work]
    for name in names:
        for dependent in pending_dependents(txn, name):
            _mark_cancelled(txn, dependent, reason)
            names.append(dependent.work)


def check_dependencies(txn: Txn, spec: AddWork) -> None:
    """Refuse a work item if one of its dependencies does not exist or has finished without a result."""
    for name in spec.depends_on if txn.cluster.feature_level >= DEPENDENTS_LEVEL else ():
        dependency = txn.work.get(name)
        if dependency is None:
            raise Refused(
                Code.INVALID,
                f"work item {spec.work!r} depends on {name!r}, which does not exist; add the dependency first, or omit "
                "it if it has already completed and been deleted",
            )
        if dependency.status not in OPEN_WORK and dependency.status is not _COMPLETED:
            raise Refused(
                Code.INVALID,
                f"work item {spec.work!r} depends on {name!r}, which is {dependency.status}; "
                f"retry the dependency first ({dependency.reason})",
            )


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
        return [claim_response(txn.state, job, txn.work.require(job.work)) for job in jobs]
    if txn.cluster.paused:
        raise Refused(Code.PAUSED, f"the cluster is paused: {txn.cluster.pause_reason or 'requested by an operator'}")
    peer = txn.peers.get(cmd.peer)
    if peer is not None and peer.draining:
        raise Refused(Code.INELIGIBLE, f"node {cmd.peer!r} is being drained and is not accepting jobs")
    if peer is not None and peer.held_until_ms:
        raise Refused(Code.INELIGIBLE, f"node {cmd.peer!r} is temporarily quarantined: {peer.held_reason}")
    response: list[dict[str, object]] = []
    exclusive: set[tuple[str, str]] = set()
    for _, _, name in _claimable_entries(txn, cmd):
        item = txn.work.rows[name]
        if item_obstacle(item, txn.now_ms, txn.work.get, txn.state.index.live) is not None:
            continue
        spec = item.spec
        if (spec.needs is not None or spec.template) and not allows_worker(
            txn.state.resource_needs(spec), cmd.peer, peer
        ):
            continue
        if spec.work_type in EXCLUSIVE_TYPES:
            if (spec.work_type, spec.config) in exclusive:
                continue
            exclusive.add((spec.work_type, spec.config))
        job = create_fenced_job(txn, item, peer=cmd.peer, incarnation=0, claim=cmd.claim, gpus=(), placed="claimed")
        response.append(claim_response(txn.state, job, item))
        if len(response) >= cmd.limit:
            break
    return response


def has_active_worker(state: State, work_type: str, config: str) -> bool:
    """Return whether an external worker that claims this work type and config is recently active or running a job."""
    since = state.now_ms - WORKER_ACTIVE_MS
    return any(
        work_type in (cmd.work_types or (work_type,))
        and config in (cmd.configs or (config,))
        and (at_ms >= since or bool(state.index.live_jobs.get(peer)))
        for peer, (at_ms, cmd) in state.latest_claims.items()
    )


def _claimable_entries(txn: Txn, cmd: ClaimWork) -> Iterator[tuple[int, int, str]]:
    """Return the queue entries that match a claim, most urgent first across all requested work types and configs."""
    classes = txn.state.index.classes
    queues = [
        islice(configs[config].queue, CLAIM_SCAN)
        for work_type in dict.fromkeys(cmd.work_types) or classes
        if (configs := classes.get(work_type)) is not None
        for config in dict.fromkeys(cmd.configs) or configs
        if config in configs
    ]
    return queues[0] if len(queues) == 1 else merge(*queues)


def claim_response(state: State, job: Job, item: Work) -> dict[str, object]:
    """Build the job description that is returned to the external worker that claimed the job."""
    spec = item.spec
    return {
        "job": job.job,
        "fence": job.fence,
        "work": spec.work,
        "work_type": spec.work_type,
        "config": spec.config,
        "params": speeds.job_params(item, job),
        "inputs": {i.name: i.digest for i in all_item_inputs(state.artifacts, item)}
        if spec.inputs or item.window
        else {},
        "attempt": item.attempts + 1,
        "lease_ms": job.lease_ms,
        "timeout_ms": job.timeout_ms,
    }


def assign_item_to_node(txn: Txn, cmd: PlaceWork) -> dict[str, object]:
    """Assign a pending work item to a node's agent, if the placement is still valid."""
    item = txn.work.require(cmd.work)
    if (node_count := check_placement(txn, item, cmd).nodes) > 1:
        raise Refused(Code.INVALID, f"work item {cmd.work!r} needs {node_count} nodes, but was given only {cmd.peer!r}")
    job = create_fenced_job(
        txn, item, peer=cmd.peer, incarnation=cmd.incarnation, claim="", gpus=cmd.gpus, placed=cmd.reason
    )
    return {"job": job.job, "fence": job.fence}


def check_placement(txn: Txn, item: Work, cmd: PlaceWork) -> Needs:
    """Refuse a placement unless the item can start on that node and those GPUs now. Return the item's requirements."""
    check_transition(item, WorkStatus.CLAIMED)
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
    needs = state.resource_needs(item.spec)
    live_jobs = [txn.jobs.require(j) for j in state.index.live_jobs_of(cmd.peer)]
    obstacle = item_obstacle(item, txn.now_ms, txn.work.get, state.index.live) or peer_obstacle(
        peer,
        item.spec.work_type,
        needs,
        live_jobs,
        state.limits,
        project_versions.programs_missing_on_nodes(state, item.spec.template, item.spec.config),
    )
    if obstacle is not None:
        raise Refused(Code.INELIGIBLE, f"work item {cmd.work!r} cannot run on {cmd.peer!r}: {obstacle.detail}")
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
    sharers = speeds.count_jobs_sharing_gpus(txn, peer, gpus)
    games: int | UnsetType = UNSET
    if "games" in spec.params:
        games = speeds.choose_game_count(txn, spec, speeds.job_device(txn.state, peer, gpus, claim), sharers)
    version: str | UnsetType = item.reproduces.version if item.reproduces else ""
    if not version:
        template = txn.state.template(spec.template)
        version = (
            project_versions.version_for_new_job(txn.state, template, spec.config) if template is not None else UNSET
        )
    needs, lease_ms = txn.state.resource_needs(spec), timing.lease_duration_ms(spec.work_type)
    if needs.nodes > 1:
        # A gang is requeued only when every member has ended, so a lost member's lease delays the next attempt.
        lease_ms = min(lease_ms, max(timing.gang_lease_ms, 3 * timing.heartbeat_ms))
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
        timeout_ms=spec.timeout_ms or timing.timeout(spec.work_type),
        claim=claim,
        gpus=gpus,
        placed=placed,
        games=games,
        sharers=sharers if sharers > 1 else UNSET,
        version=version,
    )
    txn.jobs.put(name, job)
    txn.work.change(spec.work, status=_CLAIMED, job=name, grants=item.grants + 1)
    txn.emit("WorkClaimed", spec.work, job=name, peer=peer, **txn.subject(spec))
    return job


def cancel_work_item(txn: Txn, cmd: CancelWork) -> str:
    """Cancel a work item. Its live job, if any, is asked to stop, and the job's result is discarded."""
    item = txn.work.require(cmd.work)
    if item.status is WorkStatus.CANCELLED:
        return item.status
    live = item.status in LIVE_WORK
    check_transition(item, WorkStatus.CANCELLED)
    reason = cmd.reason or "cancelled"
    if live:
        for job in _live_jobs(txn, item):
            txn.jobs.change(job.job, desired=Desired.STOP, reason=reason)
    cancel_dependents(txn, _mark_cancelled(txn, item, reason))
    return WorkStatus.CANCELLED


def _live_jobs(txn: Txn, item: Work) -> list[Job]:
    """Return an item's live job, or the live members of its gang."""
    job = txn.jobs.get(item.job)
    jobs = gang_members.members(txn.jobs.rows, job) if job is not None else []
    return [member for member in jobs if member.actual in LIVE_JOB]


def _mark_cancelled(txn: Txn, item: Work, reason: str) -> Work:
    cancelled_item = txn.work.change(item.work, status=WorkStatus.CANCELLED, finished_at_ms=txn.now_ms, reason=reason)
    txn.emit("WorkCancelled", item.work, reason=reason, **txn.subject(item.spec))
    return cancelled_item


def retry_work_item(txn: Txn, cmd: RetryWork) -> str:
    item = txn.work.require(cmd.work)
    if item.status is WorkStatus.PENDING:
        return item.status
    if item.status in LIVE_WORK or item.status is WorkStatus.COMPLETED:
        raise Refused(
            Code.ILLEGAL_TRANSITION,
            f"work item {cmd.work!r} is {item.status}; only failed, cancelled or expired items can be retried",
        )
    spec = item.spec
    for last_job in _live_jobs(txn, item):
        raise Refused(
            Code.CONFLICT, f"job {last_job.job!r} is still stopping on {last_job.peer!r}; retry after it has stopped"
        )
    if spec.unique and (holder := txn.state.index.unique.get(spec.unique)):
        raise Refused(Code.CONFLICT, f"work item {holder!r} now has the unique name {spec.unique!r}")
    check_dependencies(txn, spec)
    if error := add_dependency_outputs(txn, item):
        raise Refused(Code.INVALID, error)
    now = txn.now_ms
    txn.work.change(
        item.work,
        status=WorkStatus.PENDING,
        attempts=0,
        grants_before=item.grants,
        job="",
        ready_at_ms=now,
        expires_at_ms=now + spec.ttl_ms if spec.ttl_ms else 0,
        finished_at_ms=0,
        failed_on=(),
        reason=cmd.reason,
        error_class="",
    )
    txn.emit("WorkRetried", item.work, reason=cmd.reason, **txn.subject(item.spec))
    return WorkStatus.PENDING


def handle_item_deadline(txn: Txn, item: Work) -> None:
    """Expire a pending item whose TTL has passed, or delete a finished item and its jobs after the retention period."""
    if item.status is WorkStatus.PENDING:
        waited_ms = txn.now_ms - item.created_at_ms
        reason = stored_texts.WORK_EXPIRED.render(txn, waited_ms=waited_ms, ttl_ms=item.spec.ttl_ms)
        expired_item = txn.work.change(item.work, status=WorkStatus.EXPIRED, finished_at_ms=txn.now_ms, reason=reason)
        txn.emit("WorkExpired", item.work, **txn.subject(item.spec))
        cancel_dependents(txn, expired_item)
        return
    if item.status is not WorkStatus.COMPLETED:
        checkpoints.delete_item_checkpoints(txn, item)
    for number in range(1, item.grants + 1):
        for job in gang_members.members(txn.jobs.rows, txn.jobs.rows[f"{item.work}.{number}"]):
            txn.jobs.delete(job.job)
    txn.work.delete(item.work)
