"""Routes that add work items, and that list items, commands and their output files."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ, SUBMIT
from ringrift_cluster.api.errors import rejection_to_problem
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routing import CustomBodyDecoder
from ringrift_cluster.api.writes import REQUEST_ID, propose
from ringrift_cluster.operations.work import command_runs, item_views, outputs, sweeps
from ringrift_cluster.operations.work.new_items import (
    build_submission_reply,
    build_submitted_items,
    decode_legacy_selfplay_request,
    decode_submitted_work_items,
    sort_by_dependencies,
)
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.work import Added, AddedItems, NewItems, NewWork, QueueStatus
from statemachine.commands.work import AddWork
from statemachine.errors import Code, Rejected, Result

router = Router("work")


@router.post("/work/add", dependencies=[SUBMIT])
async def add_work_items(
    call: RequestContext,
    body: Annotated[NewWork | list[NewWork] | NewItems, CustomBodyDecoder(decode_submitted_work_items)],
) -> Added | AddedItems:
    """Queue one or more work items.

    The body is a single item, a list of up to 1000 items, or an object with an `items` list. A size in `needs` is a
    number of bytes or a string such as `8GiB`.

    For a single item, the response is its result, or a problem document if the item is rejected. For a list, the
    response has one result per item.

    An item must provide every template parameter that has no default. An item without a template uses its config's
    template for that work type, unless external workers claim it. Generated item IDs are derived from the `Request-Id`
    header if it is present, so a retried request adds no duplicates.
    """
    services = call.services
    items = [body] if isinstance(body, NewWork) else body
    assert isinstance(items, list)  # `decode_submitted_work_items` unwraps the object form into a list.
    if not 0 < len(items) <= services.limits.items:
        raise Problem(Code.INVALID, f"a request must contain 1 to {services.limits.items} items, got {len(items)}")
    state, request_id = services.replica.live_state(), call.header(REQUEST_ID)
    commands = build_submitted_items(state, items, request_id, services.new_id, services.wall_ms())
    has_dependencies = any(command.depends_on for command in commands)
    results = await (_propose_after_dependencies if has_dependencies else propose)(call, commands)
    reply = build_submission_reply(state, commands, results, call.index or 0)
    if not isinstance(body, NewWork):
        return reply
    if isinstance(results[0], Rejected):
        raise rejection_to_problem(results[0])
    return reply.results[0]


async def _propose_after_dependencies(call: RequestContext, commands: Sequence[AddWork]) -> list[Result]:
    """Propose each item after its dependencies, and return the results in the order of the request."""
    order, cycle = sort_by_dependencies(commands)
    results = dict(zip(order, await propose(call, [commands[number] for number in order]), strict=True))
    blocked = Rejected(Code.INVALID, f"the item is blocked by a dependency cycle: {cycle}")
    return [results.get(number, blocked) for number in range(len(commands))]


@router.post("/selfplay/start", dependencies=[SUBMIT])
@router.post("/dispatch_selfplay", dependencies=[SUBMIT])
async def start_selfplay(
    call: RequestContext, body: Annotated[NewWork, CustomBodyDecoder(decode_legacy_selfplay_request)]
) -> Added | AddedItems:
    """Queue a self-play work item.

    This route supports clients of the legacy orchestrator. It is equivalent to `POST /work/add`, except that the job
    parameters are top-level fields of the body.
    """
    return await add_work_items(call, body)


@router.get("/work/status", dependencies=[READ])
async def get_queue_status(call: RequestContext, query: View) -> QueueStatus:
    """Get a summary of the work queue.

    The response also lists up to 10 pending and 100 active work items.
    """
    status = call.services.replica.status()
    return await read_state(call, lambda state: item_views.build_queue_status(state, status), query)


router.add_reads(
    {
        "/work": item_views.list_work_items,
        "/work/pending": item_views.list_pending_work_items,
        "/work_progress": sweeps.get_work_progress,
        "/work_names": item_views.get_work_names,
        "/work/{work_id:any}": item_views.get_work_item,
        "/commands/{work_id:any}": command_runs.get_command_status,
    }
)

outputs_router = Router("artifacts")
outputs_router.add_reads({"/outputs": outputs.list_output_files})
