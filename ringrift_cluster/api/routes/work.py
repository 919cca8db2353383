"""The queue of work items: add, claim, cancel, retry and list them."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Annotated

import msgspec
from fastapi import APIRouter

from ringrift_cluster.api.admission.players import short_names
from ringrift_cluster.api.admission.work import (
    Notes,
    completed,
    decode_items,
    decode_selfplay,
    in_order,
    misfits,
    to_command,
)
from ringrift_cluster.api.call import Call
from ringrift_cluster.api.dependencies import NODE, READ, SUBMIT, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.errors import rejection_problem
from ringrift_cluster.api.openapi import refuses
from ringrift_cluster.api.reads import check_status, page_of, read_state, split_commas
from ringrift_cluster.api.routing import ApiRoute, DecodedBy
from ringrift_cluster.api.writes import REQUEST_ID, commit, commit_once, id_of, propose
from ringrift_cluster.diagnostics.why import Reasons
from ringrift_cluster.protocol.base import Outcome, View
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.work import (
    Added,
    AddedItems,
    Cancel,
    Claim,
    Claimed,
    Grant,
    NewItems,
    NewWork,
    PendingItems,
    PendingPage,
    QueueStatus,
    Retry,
    WorkFilter,
    WorkItems,
    WorkView,
)
from statemachine import queries
from statemachine.commands.work import AddWork, CancelWork, ClaimWork, RetryWork
from statemachine.errors import Code, Rejected
from statemachine.models import lineage
from statemachine.schema.work import LIVE_WORK, Work, WorkStatus
from statemachine.state import State

router = APIRouter(tags=["work"], route_class=ApiRoute)


@router.post("/work/add", dependencies=[SUBMIT])
async def add(
    call: CurrentCall, body: Body[Annotated[NewWork | list[NewWork] | NewItems, DecodedBy(decode_items)]]
) -> Added | AddedItems:
    """Queue one item or many.

    The body is one item, a list of up to 1000, or an object with `items`.

    One item is answered with its result, or a problem when it is refused; many are answered with one result each. An
    item gives every parameter that its template asks for and has no default for. Without a template it gets that of its
    config for such work, unless workers claim it. A made-up id follows the header `Request-Id` when there is one, so a
    repeated request adds nothing.
    """
    services = call.services
    items = [body] if isinstance(body, NewWork) else body
    assert isinstance(items, list)  # decode_items unwraps the object
    if not 0 < len(items) <= services.limits.items:
        raise Problem(Code.INVALID, f"{len(items)} items were sent; a call takes 1 to {services.limits.items}")
    at_ms = services.wall_ms()
    request = call.header(REQUEST_ID)
    state = services.replica.live_state()
    commands = [
        completed(state, to_command(item, item.work_id or f"{item.work_type}-{_made_up(call, request, n)}", at_ms))
        for n, item in enumerate(items)
    ]
    order, wrong = in_order(commands, await misfits(call, commands))
    proposed = await propose(call, [commands[n] for n in order])
    notes = Notes(state, commands)
    answers = dict(zip(order, proposed, strict=True)) | {n: Rejected(Code.INVALID, why) for n, why in wrong.items()}
    results = [answers[n] for n in range(len(commands))]
    if isinstance(body, NewWork):
        (first,) = results
        if isinstance(first, Rejected):
            raise rejection_problem(first)
        return added(commands[0], first.value, notes.on(commands[0]))
    made = [
        rejected(command, result) if isinstance(result, Rejected) else added(command, result.value, notes.on(command))
        for command, result in zip(commands, results, strict=True)
    ]
    refused = sum(1 for m in made if m.code)
    return AddedItems("added" if not refused else "partial", len(made) - refused, refused, made, call.index or 0)


@router.post("/selfplay/start", dependencies=[SUBMIT])
@router.post("/dispatch_selfplay", dependencies=[SUBMIT])
async def start_selfplay(
    call: CurrentCall, body: Body[Annotated[NewWork, DecodedBy(decode_selfplay)]]
) -> Added | AddedItems:
    """Queue selfplay.

    For programs of the former orchestrator: `POST /work/add` with the parameters beside the fields of the item.
    """
    return await add(call, body)


def _made_up(call: Call, request: str, number: int) -> str:
    return f"{request}.{number}" if request else call.services.new_id()


def added(command: AddWork, value: dict[str, object], note: str) -> Added:
    repeat = bool(value.get("repeat"))
    return Added("added", command.work, command.work_type, command.priority, command.config, repeat, note=note)


def rejected(command: AddWork, result: Rejected) -> Added:
    return Added(
        "rejected",
        command.work,
        command.work_type,
        command.priority,
        command.config,
        code=result.code,
        detail=result.detail,
    )


@router.post("/work/claim", dependencies=[NODE], responses=refuses(Code.INELIGIBLE, Code.PAUSED))
async def claim(call: CurrentCall, body: Body[Claim]) -> Claimed:
    """Take the best pending items.

    For workers that run items themselves; they renew what they hold with `POST /work/renew`.
    """
    claim_id = id_of(call, body.claim_id, "claim")
    command = ClaimWork(
        claim=claim_id,
        peer=body.node_id,
        work_types=body.work_types or body.capabilities,
        configs=body.configs,
        limit=body.max_items,
    )
    done = await commit(call, command)
    items = [msgspec.convert({**one, "work_id": one["work"]}, Grant) for one in done.result]
    first = items[0] if items else None
    return Claimed("claimed" if items else "no_work_available", claim_id, first, items, done.index)


@router.post("/work/cancel", dependencies=[SUBMIT])
async def cancel(call: CurrentCall, body: Body[Cancel]) -> Outcome:
    """End an item.

    A running attempt is told to stop, and nothing it still reports counts.
    """
    return await commit(call, CancelWork(work=body.work_id, reason=body.reason))


@router.post("/work/retry", dependencies=[SUBMIT])
async def retry(call: CurrentCall, body: Body[Retry]) -> Outcome:
    """Give an ended item its attempts back.

    For failed, cancelled and expired items.
    """
    return await commit_once(call, RetryWork(work=body.work_id, reason=body.reason), body.request_id)


@router.get("/work/pending", dependencies=[READ])
def pending(state: CurrentState, query: Query[PendingPage]) -> PendingItems:
    """What waits, best first."""
    total = state.index.work_by_status[WorkStatus.PENDING]
    return PendingItems(queries.pending(state, query.work_type, query.limit), total)


def live_work(state: State) -> Iterator[Work]:
    """Items whose job is not over."""
    rows = (state.work[state.jobs[job].work] for held in state.index.live_jobs.values() for job in held)
    return (row for row in rows if row.status in LIVE_WORK)


@router.get("/work/status", dependencies=[READ])
async def queue_status(call: CurrentCall, query: Query[View]) -> QueueStatus:
    """The queue at a glance.

    Counters are kept, not computed; ten pending and up to a hundred live items are shown.
    """
    replica = call.services.replica.status()

    def ask(state: State) -> QueueStatus:
        view = queries.overview(state)
        return QueueStatus(
            total_items=sum(view.work_by_status.values()),
            by_status=view.work_by_status,
            by_type=view.work_by_type,
            pending=queries.pending(state, limit=10),
            running=list(islice(live_work(state), 100)),
            paused=view.cluster.paused,
            is_leader=replica.role == "leader",
            leader_id=replica.leader_id,
        )

    return await read_state(call, ask, query)


@router.get("/work", dependencies=[READ])
def listing(state: CurrentState, query: Query[WorkFilter]) -> WorkItems:
    """Items, newest first."""
    asked = split_commas(query.status)
    for status in asked:
        check_status(status, WorkStatus)
    statuses = frozenset(asked) or frozenset(WorkStatus)

    def keep(row: Work) -> bool:
        spec = row.spec
        return row.status in statuses and query.work_type in ("", spec.work_type) and query.config in ("", spec.config)

    rows = state.work
    if statuses <= LIVE_WORK and not query.after:
        rows = {row.work: row for row in sorted(live_work(state), key=lambda row: row.seq)}
    return WorkItems(*page_of(rows, query, keep))


#: attempts of an item that are shown with it
SHOWN_JOBS = 20


@router.get("/work/{work_id:any}", dependencies=[READ])
def show(state: CurrentState, work_id: str, query: Query[View]) -> WorkView:
    """One item, and why it is where it is."""
    row = state.work.get(work_id)
    if row is None:
        raise Problem(Code.NOT_FOUND, f"no work item {work_id!r} is known; it may be past its retention")
    numbers = range(row.grants, max(row.grants - SHOWN_JOBS, 0), -1)
    jobs = [job for n in numbers if (job := state.jobs.get(f"{work_id}.{n}")) is not None]
    last = jobs[0] if jobs else None
    derivation = lineage.describe(state, row, last) if last is not None else None
    named = [i.digest for i in row.spec.inputs] + ([row.reproduces.model] if row.reproduces else [])
    names = short_names(state, named, derivation)
    return WorkView(row, Reasons(state).of_item(row), state.jobs.get(row.job), jobs, derivation, names)
