"""Transitions of work items, and the queue.

pending -> claimed -> running -> completed
pending -> cancelled | expired
claimed, running -> pending      the attempt failed and another one is left, see `retries`
claimed, running -> failed       none is left, see `retries`
failed, cancelled, expired -> pending    by an operator's retry
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import islice

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from statemachine.accounting import speeds
from statemachine.commands.work import AddWork, AddWork2, AddWork3, CancelWork, ClaimWork, PlaceWork, RetryWork
from statemachine.errors import Code, Refused
from statemachine.schema.jobs import LIVE_JOB, Actual, Desired, Job
from statemachine.schema.work import LIVE_WORK, OPEN_WORK, WORK_TRANSITIONS, Work, WorkStatus
from statemachine.state import DEPENDENTS_LEVEL, State, Txn
from statemachine.types import Input, Take, is_name
from statemachine.work import checkpoints, project_versions
from statemachine.work import window as work_window
from statemachine.work.eligibility import EXCLUSIVE_TYPES, allows_worker, free_gpus, item_obstacle, peer_obstacle
from statemachine.work.window import inputs_of

#: pending items of one type and config that a claim checks, from the front of the queue
CLAIM_SCAN = 512
#: a worker that has not asked for items for so long takes none any more, unless it still works on one
HEARD_MS = 600_000
#: workers whose last claims are remembered
HEARD_WORKERS = 1024


#: looking a member up on its class costs a Python call
_PENDING, _CLAIMED, _COMPLETED = WorkStatus.PENDING, WorkStatus.CLAIMED, WorkStatus.COMPLETED
_RUN, _GRANTED = Desired.RUN, Actual.PENDING


def check_transition(row: Work, to: WorkStatus) -> None:
    if (row.status, to) not in WORK_TRANSITIONS:
        raise Refused(Code.ILLEGAL_TRANSITION, f"work {row.work!r} is {row.status} and cannot become {to}")


def _other_content(work: str) -> Refused:
    return Refused(Code.CONFLICT, f"work {work!r} exists with other content; choose another id")


def add(
    txn: Txn, cmd: AddWork, takes: tuple[Take, ...] | UnsetType = UNSET, window: tuple[str, ...] | UnsetType = UNSET
) -> dict[str, object]:
    """Queue an item; the same item under the same id is not queued twice."""
    old = txn.work.get(cmd.work)
    if old is not None:
        if replace(old.spec, at_ms=0) == replace(cmd, at_ms=0):
            return {"work": cmd.work, "status": old.status, "repeat": True}
        raise _other_content(cmd.work)
    if not (is_name(cmd.work) and is_name(cmd.work_type)):
        raise Refused(
            Code.INVALID,
            f"work {cmd.work!r} of type {cmd.work_type!r}: both begin with a letter or digit and hold letters, digits "
            "and ._:@/+- only",
        )
    state = txn.state
    group = state.index.group(cmd.work_type, cmd.config)
    if group is not None and group.counts[_PENDING] >= state.limits.pending_per_class:
        raise Refused(
            Code.LIMIT,
            f"{group.counts[_PENDING]} items of {cmd.work_type} {cmd.config} are pending, the limit of their class; "
            "add more when some are done, or raise limits.pending_per_class",
        )
    if cmd.unique and (holder := state.index.unique.get(cmd.unique)):
        raise Refused(Code.CONFLICT, f"work {holder!r} already holds the unique name {cmd.unique!r}")
    if cmd.template and state.template(cmd.template) is None:
        raise Refused(Code.INVALID, f"no setting template/{cmd.template} exists; add it or name another template")
    if cmd.work in cmd.depends_on:
        raise Refused(Code.INVALID, f"work {cmd.work!r} depends on itself")
    if cmd.depends_on:
        refuse_hopeless(txn, cmd)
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


def _spec_of(cmd: AddWork) -> AddWork:
    """Return a later version of the command as the plain AddWork that a row stores."""
    return AddWork(*(getattr(cmd, name) for name in AddWork.__struct_fields__))


def add_with_window(txn: Txn, cmd: AddWork3) -> dict[str, object]:
    """Queue an item that reads the current training window of its config."""
    window = tuple(file.digest for file in work_window.window(txn.state, cmd.config, cmd.window_games, there=True))
    if not window:
        raise Refused(Code.CONFLICT, f"work {cmd.work!r} reads games of {cmd.config}, but no live node holds any")
    return add(txn, _spec_of(cmd), window=window)


def add_chained(txn: Txn, cmd: AddWork2) -> dict[str, object]:
    """Queue an item that takes files from items it depends on."""
    names = {take.name for take in cmd.takes}
    if len(names | {i.name for i in cmd.inputs}) < len(cmd.takes) + len(cmd.inputs):
        raise Refused(Code.INVALID, f"work {cmd.work!r} has two inputs of one name")
    if unnamed := {take.work for take in cmd.takes}.difference(cmd.depends_on):
        raise Refused(Code.INVALID, f"work {cmd.work!r} takes a file of {min(unnamed)!r} and does not depend on it")
    asked = _spec_of(cmd)
    old = txn.work.get(cmd.work)
    if old is not None:
        given = tuple(i for i in old.spec.inputs if i.name not in names)
        if old.takes == cmd.takes and replace(old.spec, inputs=given, at_ms=0) == replace(asked, at_ms=0):
            return {"work": cmd.work, "status": old.status, "repeat": True}
        raise _other_content(cmd.work)
    answer = add(txn, asked, cmd.takes)
    if missing := take_outputs(txn, txn.work.require(cmd.work)):
        raise Refused(Code.INVALID, missing)
    return answer


def take_outputs(txn: Txn, row: Work) -> str:
    """Make inputs of what an item takes from items that have completed; answers what one of them did not make."""
    inputs = row.spec.inputs
    names = {i.name for i in inputs}
    for take in row.takes or ():
        maker = txn.work.get(take.work)
        if take.name in names or maker is None or maker.status is not _COMPLETED:
            continue
        made = txn.jobs.require(maker.job).outputs
        fits = [output.digest for output in made if take.output in ("", output.path, output.kind)]
        if not fits:
            there = ", ".join(output.path for output in made[:10]) or "nothing"
            return f"{take.work!r} made no {take.output or 'file'}, which {row.work!r} takes; it made {there}"
        inputs = (*inputs, Input(take.name, fits[0]))
    if inputs is not row.spec.inputs:
        txn.work.change(row.work, spec=replace(row.spec, inputs=inputs))
    return ""


def hand_over(txn: Txn, maker: str) -> None:
    """An item has completed: those that take its files get them, or are cancelled when it did not make them."""
    if maker not in txn.state.index.dependents:
        return
    for row in waiting_for(txn, maker):
        if missing := take_outputs(txn, row):
            cancel(txn, CancelWork(row.work, missing[:256]))


def waiting_for(txn: Txn, maker: str) -> Iterator[Work]:
    """The pending items that depend on one."""
    names: Iterable[str] = txn.state.index.dependents.get(maker, ())
    if txn.cluster.feature_level >= DEPENDENTS_LEVEL:
        # The index lists an item anew when it is retried, and a replica that came from a snapshot does not know that.
        names = sorted(names, key=lambda name: txn.work.require(name).seq)
    return (row for name in names if (row := txn.work.require(name)).status is _PENDING)


def end_dependents(txn: Txn, ended: Work) -> None:
    """An item has ended without a result: what waits for it, directly or through others, is cancelled."""
    if txn.cluster.feature_level < DEPENDENTS_LEVEL:
        return
    reason = f"it waited for {ended.work!r}, which is {ended.status}: {ended.reason}"[:1024]
    names = [ended.work]
    for name in names:
        for row in waiting_for(txn, name):
            _cancel(txn, row, reason)
            names.append(row.work)


def refuse_hopeless(txn: Txn, spec: AddWork) -> None:
    """Refuse an item that depends on one that does not exist, or that has ended without a result."""
    for name in spec.depends_on if txn.cluster.feature_level >= DEPENDENTS_LEVEL else ():
        other = txn.work.get(name)
        if other is None:
            raise Refused(
                Code.INVALID,
                f"work {spec.work!r} depends on {name!r}, which does not exist; add that first, or leave it out if it "
                "completed so long ago that it is no longer kept",
            )
        if other.status not in OPEN_WORK and other.status is not _COMPLETED:
            raise Refused(
                Code.INVALID,
                f"work {spec.work!r} depends on {name!r}, which is {other.status}; retry that first ({other.reason})",
            )


def claim(txn: Txn, cmd: ClaimWork) -> list[dict[str, object]]:
    """Bind the best pending items to a worker that runs them itself and renews their leases.

    A repeat of the claim id answers with the same jobs.
    """
    heard = txn.state.heard_claims
    heard.pop(cmd.peer, None)
    heard[cmd.peer] = txn.now_ms, cmd
    if len(heard) > HEARD_WORKERS:
        del heard[next(iter(heard))]
    earlier = txn.state.index.claims.get(cmd.claim)
    if earlier:
        rows = [txn.jobs.require(job) for job in earlier]
        if rows[0].peer != cmd.peer:
            raise Refused(Code.CONFLICT, f"claim {cmd.claim!r} is one of {rows[0].peer!r}; choose another id")
        return [claim_answer(txn.state, job, txn.work.require(job.work)) for job in rows]
    if txn.cluster.paused:
        raise Refused(Code.PAUSED, f"the cluster is paused: {txn.cluster.pause_reason or 'by an operator'}")
    peer = txn.peers.get(cmd.peer)
    if peer is not None and peer.draining:
        raise Refused(Code.INELIGIBLE, f"peer {cmd.peer!r} is being drained and takes no work")
    if peer is not None and peer.held_until_ms:
        raise Refused(Code.INELIGIBLE, f"peer {cmd.peer!r} is held back for a while: {peer.held_reason}")
    answer: list[dict[str, object]] = []
    exclusive: set[tuple[str, str]] = set()
    for _, _, name in _queued(txn, cmd):
        row = txn.work.rows[name]
        if item_obstacle(row, txn.now_ms, txn.work.get, txn.state.index.live) is not None:
            continue
        spec = row.spec
        if (spec.needs is not None or spec.template) and not allows_worker(txn.state.needs_of(spec), cmd.peer, peer):
            continue
        if spec.work_type in EXCLUSIVE_TYPES:
            if (spec.work_type, spec.config) in exclusive:
                continue
            exclusive.add((spec.work_type, spec.config))
        job = grant(txn, row, peer=cmd.peer, incarnation=0, claim=cmd.claim, gpus=(), placed="claimed")
        answer.append(claim_answer(txn.state, job, row))
        if len(answer) >= cmd.limit:
            break
    return answer


def taken_by_workers(state: State, work_type: str, config: str) -> bool:
    """Whether a worker asked for such items lately, or works on what it got."""
    since = state.now_ms - HEARD_MS
    return any(
        work_type in (cmd.work_types or (work_type,))
        and config in (cmd.configs or (config,))
        and (at_ms >= since or bool(state.index.live_jobs.get(peer)))
        for peer, (at_ms, cmd) in state.heard_claims.items()
    )


def _queued(txn: Txn, cmd: ClaimWork) -> Iterator[tuple[int, int, str]]:
    """Places of the pending items that fit the claim, best first over all asked types and configs."""
    classes = txn.state.index.classes
    queues = [
        islice(configs[config].queue, CLAIM_SCAN)
        for work_type in dict.fromkeys(cmd.work_types) or classes
        if (configs := classes.get(work_type)) is not None
        for config in dict.fromkeys(cmd.configs) or configs
        if config in configs
    ]
    return queues[0] if len(queues) == 1 else merge(*queues)


def claim_answer(state: State, job: Job, row: Work) -> dict[str, object]:
    """What a claiming worker is told about its job."""
    spec = row.spec
    return {
        "job": job.job,
        "fence": job.fence,
        "work": spec.work,
        "work_type": spec.work_type,
        "config": spec.config,
        "params": speeds.params_of(row, job),
        "inputs": {i.name: i.digest for i in inputs_of(state.artifacts, row)} if spec.inputs or row.window else {},
        "attempt": row.attempts + 1,
        "lease_ms": job.lease_ms,
        "timeout_ms": job.timeout_ms,
    }


def place(txn: Txn, cmd: PlaceWork) -> dict[str, object]:
    """Bind one pending item to a peer whose agent will run it, if the rules still hold."""
    row = txn.work.require(cmd.work)
    check_transition(row, WorkStatus.CLAIMED)
    if txn.cluster.paused:
        raise Refused(Code.PAUSED, f"the cluster is paused: {txn.cluster.pause_reason or 'by an operator'}")
    peer = txn.peers.require(cmd.peer)
    if peer.incarnation != cmd.incarnation:
        raise Refused(
            Code.STALE_INCARNATION,
            f"peer {cmd.peer!r} is at incarnation {peer.incarnation}, the placement saw {cmd.incarnation}",
        )
    if not row.spec.template:
        raise Refused(
            Code.INELIGIBLE,
            f"work {cmd.work!r} names no template, so no agent can start it; a worker may claim it, or add it "
            "again with a template",
        )
    state = txn.state
    needs = state.needs_of(row.spec)
    held = [txn.jobs.require(j) for j in state.index.live_jobs_of(cmd.peer)]
    obstacle = item_obstacle(row, txn.now_ms, txn.work.get, state.index.live) or peer_obstacle(
        peer,
        row.spec.work_type,
        needs,
        held,
        state.limits,
        project_versions.lacked_of(state, row.spec.template, row.spec.config),
    )
    if obstacle is not None:
        raise Refused(Code.INELIGIBLE, f"work {cmd.work!r} cannot run on {cmd.peer!r}: {obstacle.detail}")
    needed = needs.gpus
    free = free_gpus(peer, row.spec.work_type, needs, held, state.limits) if needed else []
    if len(cmd.gpus) != needed or len(set(cmd.gpus)) != needed or not set(free).issuperset(cmd.gpus):
        raise Refused(
            Code.INVALID,
            f"work {cmd.work!r} needs {needed} GPUs, free on {cmd.peer!r} are {free}, the placement names "
            f"{list(cmd.gpus)}",
        )
    job = grant(txn, row, peer=cmd.peer, incarnation=cmd.incarnation, claim="", gpus=cmd.gpus, placed=cmd.reason)
    return {"job": job.job, "fence": job.fence}


def grant(txn: Txn, row: Work, *, peer: str, incarnation: int, claim: str, gpus: tuple[str, ...], placed: str) -> Job:
    """Make the item's next job, under a fence nobody held before."""
    spec = row.spec
    timing = txn.state.timing
    now = txn.now_ms
    name = f"{spec.work}.{row.grants + 1}"
    sharers = speeds.sharers(txn, peer, gpus)
    games: int | UnsetType = UNSET
    if "games" in spec.params:
        games = speeds.games_for(txn, spec, speeds.device_of(txn.state, peer, gpus, claim), sharers)
    version: str | UnsetType = row.reproduces.version if row.reproduces else ""
    if not version:
        template = txn.state.template(spec.template)
        version = project_versions.selected_for(txn.state, template, spec.config) if template is not None else UNSET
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
        lease_ms=timing.lease(spec.work_type),
        renewed_at_ms=now,
        needs=txn.state.needs_of(spec),
        timeout_ms=spec.timeout_ms or timing.timeout(spec.work_type),
        claim=claim,
        gpus=gpus,
        placed=placed,
        games=games,
        sharers=sharers if sharers > 1 else UNSET,
        version=version,
    )
    txn.jobs.put(name, job)
    txn.work.change(spec.work, status=_CLAIMED, job=name, grants=row.grants + 1)
    txn.emit("WorkClaimed", spec.work, job=name, peer=peer, **txn.subject(spec))
    return job


def cancel(txn: Txn, cmd: CancelWork) -> str:
    """Cancel an item; its live job is told to stop, and its result does not count."""
    row = txn.work.require(cmd.work)
    if row.status is WorkStatus.CANCELLED:
        return row.status
    live = row.status in LIVE_WORK
    check_transition(row, WorkStatus.CANCELLED)
    reason = cmd.reason or "cancelled"
    if live:
        job = txn.jobs.require(row.job)
        txn.jobs.change(job.job, desired=Desired.STOP, reason=reason)
    end_dependents(txn, _cancel(txn, row, reason))
    return WorkStatus.CANCELLED


def _cancel(txn: Txn, row: Work, reason: str) -> Work:
    ended = txn.work.change(row.work, status=WorkStatus.CANCELLED, finished_at_ms=txn.now_ms, reason=reason)
    txn.emit("WorkCancelled", row.work, reason=reason, **txn.subject(row.spec))
    return ended


def retry(txn: Txn, cmd: RetryWork) -> str:
    row = txn.work.require(cmd.work)
    if row.status is WorkStatus.PENDING:
        return row.status
    if row.status in LIVE_WORK or row.status is WorkStatus.COMPLETED:
        raise Refused(Code.ILLEGAL_TRANSITION, f"work {cmd.work!r} is {row.status}; only ended items are retried")
    spec = row.spec
    last = txn.jobs.get(row.job)
    if last is not None and last.actual in LIVE_JOB:
        raise Refused(Code.CONFLICT, f"job {last.job!r} is still stopping on {last.peer!r}; retry when it has ended")
    if spec.unique and (holder := txn.state.index.unique.get(spec.unique)):
        raise Refused(Code.CONFLICT, f"work {holder!r} holds the unique name {spec.unique!r} now")
    refuse_hopeless(txn, spec)
    if missing := take_outputs(txn, row):
        raise Refused(Code.INVALID, missing)
    now = txn.now_ms
    txn.work.change(
        row.work,
        status=WorkStatus.PENDING,
        attempts=0,
        grants_before=row.grants,
        job="",
        ready_at_ms=now,
        expires_at_ms=now + spec.ttl_ms if spec.ttl_ms else 0,
        finished_at_ms=0,
        failed_on=(),
        reason=cmd.reason,
        error_class="",
    )
    txn.emit("WorkRetried", row.work, reason=cmd.reason, **txn.subject(row.spec))
    return WorkStatus.PENDING


def on_due(txn: Txn, row: Work) -> None:
    """Expire an item that waited too long, or delete one whose retention is over, with its jobs."""
    if row.status is WorkStatus.PENDING:
        waited = txn.now_ms - row.created_at_ms
        reason = f"it waited {waited} ms, its time to live was {row.spec.ttl_ms} ms"
        ended = txn.work.change(row.work, status=WorkStatus.EXPIRED, finished_at_ms=txn.now_ms, reason=reason)
        txn.emit("WorkExpired", row.work, **txn.subject(row.spec))
        end_dependents(txn, ended)
        return
    if row.status is not WorkStatus.COMPLETED:
        checkpoints.drop(txn, row)
    for number in range(1, row.grants + 1):
        txn.jobs.delete(f"{row.work}.{number}")
    txn.work.delete(row.work)
