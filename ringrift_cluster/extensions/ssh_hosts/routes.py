"""Routes that run, inspect and cancel tournaments on SSH hosts, which have no agent."""

from __future__ import annotations

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.reads import LATEST, read_state, read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_all, identify_sender, propose
from ringrift_cluster.extensions.ssh_hosts.new_tournaments import (
    describe_start,
    parse_participants,
    plan_tournament,
)
from ringrift_cluster.extensions.ssh_hosts.tournament_views import (
    build_tournament_status,
    find_tournament_work_items,
    is_first_work_item_of_tournament,
    summarize_tournament,
)
from ringrift_cluster.operations.lookups import paginate
from ringrift_cluster.protocol.ssh_tournaments import (
    SshTournament,
    SshTournamentCancel,
    SshTournamentCancelled,
    SshTournamentList,
    SshTournamentQuery,
    SshTournamentRun,
    SshTournamentStarted,
)
from statemachine.commands.work import CancelWork
from statemachine.errors import Rejected
from statemachine.schema.work import LIVE_WORK, OPEN_WORK

router = Router("ssh-tournaments")


@router.write
async def start_ssh_tournament(call: RequestContext, body: SshTournamentRun) -> SshTournamentStarted:
    services = call.services
    at_ms, max_items = services.wall_ms(), services.limits.items
    # Parse the potentially large participant list here, because `plan_tournament` runs on the consensus thread.
    participants = parse_participants(body)
    hosts, commands = await read_state(call, lambda state: plan_tournament(state, body, participants, at_ms, max_items))
    repeats = [False] * len(commands)
    if not body.dry_run:
        repeats = [bool(value.get("repeat")) for value in await commit_all(call, commands)]
    return describe_start(body, hosts, commands, repeats, call.index or 0)


@router.get("/ssh_tournament/status", dependencies=[READ])
async def get_ssh_tournament_status(
    call: RequestContext, query: SshTournamentQuery
) -> SshTournamentList | SshTournament:
    """Get the status and standings of a tournament on SSH hosts.

    The results are computed from the work items. Each game counts once, even if its item was retried. Without `run_id`,
    the response lists the tournaments.
    """
    if query.run_id:
        return await read_state(call, lambda state: build_tournament_status(state, query.run_id), query)
    first_items, after = await read_state(
        call, lambda state: paginate(state.work, query, is_first_work_item_of_tournament), query
    )
    return SshTournamentList(await read_state_per_key(call, lambda _: first_items, summarize_tournament), after)


@router.write
async def cancel_ssh_tournament(call: RequestContext, body: SshTournamentCancel) -> SshTournamentCancelled:
    # Use a linearizable read, because the tournament may have just been added through another node.
    items, _ = await read_state(call, lambda state: find_tournament_work_items(state, body.run_id), LATEST)
    open_items = [item for item in items if item.status in OPEN_WORK]
    reason, sender = body.reason or f"the tournament {body.run_id} was cancelled", identify_sender(call)
    results = await propose(call, [sender.sign(CancelWork(item.work, reason)) for item in open_items])
    # A rejected cancellation means that the item has just completed, so its games count.
    cancelled = [item for item, result in zip(open_items, results, strict=True) if not isinstance(result, Rejected)]
    stopping = sum(item.status in LIVE_WORK for item in cancelled)
    index = call.index or 0
    run_status = await read_state(call, lambda state: build_tournament_status(state, body.run_id).status)
    return SshTournamentCancelled(body.run_id, run_status, len(cancelled), stopping, index)
