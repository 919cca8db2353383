"""Routes that run, inspect and cancel tournaments on SSH hosts, which have no agent.

Such a tournament is stored only as its work items, from which its status and standings are computed. The item IDs are
derived from the run ID, so a repeated request adds nothing. An item that fails on one host is retried on another.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from itertools import combinations

from msgspec.structs import replace

from executors.jobs import templates
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ, SUBMIT
from ringrift_cluster.api.errors import rejection_to_problem
from ringrift_cluster.api.reads import read_state, read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import propose
from ringrift_cluster.operations.lookups import paginate
from ringrift_cluster.protocol.base import View, param_to_string
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.ssh_tournaments import (
    WORK_TYPE,
    ItemState,
    Pair,
    Shard,
    SshTournament,
    SshTournamentCancel,
    SshTournamentCancelled,
    SshTournamentLine,
    SshTournamentList,
    SshTournamentQuery,
    SshTournamentRun,
    SshTournamentStarted,
    Standing,
)
from statemachine.commands import SignedCommand
from statemachine.commands.work import AddWork, CancelWork
from statemachine.errors import Code, Rejected
from statemachine.generated_ids import build_ssh_tournament_item_id, read_ssh_tournament_run_id
from statemachine.replica import Consistency
from statemachine.schema.peers import SSH
from statemachine.schema.work import LIVE_WORK, OPEN_WORK, Work, WorkStatus, get_last_job_id
from statemachine.state import State
from statemachine.tallies import wins_draws_losses
from statemachine.types import Needs

router = Router("ssh-tournaments")


@router.post("/ssh_tournament/run", dependencies=[SUBMIT])
async def start_ssh_tournament(call: RequestContext, body: SshTournamentRun) -> SshTournamentStarted:
    """Start a tournament on SSH hosts.

    Every pair of participants plays `games_per_matchup` games, in one or more work items.

    Repeating the same request adds no items and returns the same plan. A different request with the same run ID is
    rejected. A failed item is retried up to `retries` times, preferably on another host. With `dry_run`, the items are
    listed but not queued.
    """
    services = call.services
    at_ms, max_items = services.wall_ms(), services.limits.items
    # Parse the potentially large participant list here, because `plan_tournament` runs on the consensus thread.
    participants = parse_participants(body)
    hosts, commands = await read_state(call, lambda state: plan_tournament(state, body, participants, at_ms, max_items))
    repeats = [False] * len(commands)
    if not body.dry_run:
        for number, result in enumerate(await propose(call, commands)):
            if isinstance(result, Rejected):
                raise rejection_to_problem(result)
            repeats[number] = bool(result.value.get("repeat"))
    shards = [
        Shard(
            command.work,
            command.params["participant_a"],
            command.params["participant_b"],
            int(command.params["games"]),
            repeat,
        )
        for command, repeat in zip(commands, repeats, strict=True)
    ]
    if body.dry_run:
        status = "planned"
    elif all(repeats):
        status = "repeated"
    else:
        status = "started"
    pairs = len({(shard.a, shard.b) for shard in shards})
    return SshTournamentStarted(body.run_id, status, hosts, pairs, shards, call.index or 0)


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


@router.post("/ssh_tournament/cancel", dependencies=[SUBMIT])
async def cancel_ssh_tournament(call: RequestContext, body: SshTournamentCancel) -> SshTournamentCancelled:
    """Cancel a tournament on SSH hosts.

    Pending work items are cancelled and running jobs are asked to stop. Games from completed items still count.

    Cancelling a tournament that is already cancelled or finished has no effect. If the request uses a token, an event
    with the token's name is recorded for each item. Items that a concurrent `POST /ssh_tournament/run` adds may be
    missed. In that case the status is still `running`, and you should cancel again.
    """
    # Use a linearizable read, because the tournament may have just been added through another node.
    items, _ = await read_state(
        call, lambda state: find_tournament_work_items(state, body.run_id), View(consistency=Consistency.LINEARIZABLE)
    )
    open_items = [item for item in items if item.status in OPEN_WORK]
    reason, by = body.reason or f"the tournament {body.run_id} was cancelled", call.caller.name
    commands = [CancelWork(item.work, reason) for item in open_items]
    results = await propose(call, [SignedCommand(by, command) for command in commands] if by else commands)
    # A rejected cancellation means that the item has just completed, so its games count.
    cancelled = [item for item, result in zip(open_items, results, strict=True) if not isinstance(result, Rejected)]
    stopping = sum(item.status in LIVE_WORK for item in cancelled)
    index = call.index or 0
    run_status = await read_state(call, lambda state: build_tournament_status(state, body.run_id).status)
    return SshTournamentCancelled(body.run_id, run_status, len(cancelled), stopping, index)


#: Maximum number of work items examined to compute a tournament's status.
MAX_SHARDS = 10_000
#: Maximum number of participants. Any more would produce more pairs than a tournament can have work items.
MAX_PARTICIPANTS = 256
#: Keys of a job's result counts, from the perspective of the first participant.
WON, DRAWN, LOST = "wins_a", "draws", "wins_b"


def _parse_int_param(item: Work, name: str) -> int:
    """Return a work item's parameter as an integer, or 0 if it is invalid. Any submitter can set arbitrary text."""
    text = item.spec.params.get(name, "")
    return int(text) if text.isascii() and text.isdecimal() and len(text) < 10 else 0


def find_tournament_work_items(state: State, run_id: str) -> tuple[list[Work], int]:
    """Return a tournament's retained work items and its total item count. Raises Problem if the run is unknown."""
    first = state.work.get(build_ssh_tournament_item_id(run_id, 0))
    if first is None:
        raise Problem(Code.NOT_FOUND, f"unknown tournament run {run_id!r}; its retention period may have expired")
    return _collect_items_of_same_tournament(state, first)


def _collect_items_of_same_tournament(state: State, first: Work) -> tuple[list[Work], int]:
    total = max(1, min(_parse_int_param(first, "shards"), MAX_SHARDS))
    run_id = read_ssh_tournament_run_id(first.work)
    names = (build_ssh_tournament_item_id(run_id, number) for number in range(total))
    return [state.work[name] for name in names if name in state.work], total


def is_first_work_item_of_tournament(item: Work) -> bool:
    """Return whether a work item is the first item of a tournament."""
    return item.work == build_ssh_tournament_item_id(read_ssh_tournament_run_id(item.work), 0)


def summarize_tournament(state: State, first: Work) -> SshTournamentLine:
    """Summarize the tournament whose first work item is `first`."""
    items, total = _collect_items_of_same_tournament(state, first)
    by_status = Counter(item.status for item in items)
    return SshTournamentLine(
        read_ssh_tournament_run_id(first.work),
        _derive_tournament_status(by_status, total),
        by_status[WorkStatus.COMPLETED],
        total,
    )


def _derive_tournament_status(by_status: Counter[WorkStatus], total: int) -> str:
    if any(by_status[status] for status in OPEN_WORK):
        return "running"
    if by_status[WorkStatus.COMPLETED] == total:
        return "completed"
    return "cancelled" if by_status[WorkStatus.CANCELLED] else "failed"


def build_tournament_status(state: State, run_id: str) -> SshTournament:
    """Compute a tournament's status and standings. Raises Problem if the run is unknown."""
    items, total = find_tournament_work_items(state, run_id)
    scores: dict[tuple[str, str], Counter[str]] = {}
    for item in items:
        scores.setdefault(_get_item_participants(item), Counter()).update(_count_wins_draws_losses(state, item))
    pairs = [Pair(a, b, score.total(), score[WON], score[DRAWN], score[LOST]) for (a, b), score in scores.items()]
    by_status = Counter(item.status for item in items)
    return SshTournament(
        run_id=run_id,
        status=_derive_tournament_status(by_status, total),
        items_done=by_status[WorkStatus.COMPLETED],
        items_total=total,
        by_status={str(status): count for status, count in sorted(by_status.items())},
        games_done=sum(pair.games for pair in pairs),
        games_total=sum(_parse_int_param(item, "games") for item in items),
        items=[_build_work_item_status_view(state, item) for item in items],
        pairs=pairs,
        standings=_compute_standings(pairs),
    )


def _get_item_participants(item: Work) -> tuple[str, str]:
    return item.spec.params.get("participant_a", ""), item.spec.params.get("participant_b", "")


def _count_wins_draws_losses(state: State, item: Work) -> dict[str, int]:
    """Return the wins, draws and losses of a completed work item.

    Use the item's match record if there is one, and the item's own counts otherwise. A voided match contributes
    nothing.
    """
    if item.status is not WorkStatus.COMPLETED:
        return {}
    job = state.jobs.get(item.job)
    match = state.matches.get(f"{item.job}@{job.fence}") if job is not None else None
    if match is None:
        return {name: item.counts.get(name, 0) for name in (WON, DRAWN, LOST)}
    if match.voided:
        return {}
    score = wins_draws_losses(match.result.tally)
    if match.result.a != _get_item_participants(item)[0]:
        score = score[::-1]
    return dict(zip((WON, DRAWN, LOST), score, strict=True))


def _build_work_item_status_view(state: State, item: Work) -> ItemState:
    job = state.jobs.get(item.job) or state.jobs.get(get_last_job_id(item))
    games = _parse_int_param(item, "games")
    host = job.peer if job else ""
    reason = item.reason if item.status is not WorkStatus.COMPLETED else ""
    return ItemState(
        item.work, *_get_item_participants(item), games, item.status, item.attempts, host, reason, item.failed_on
    )


def _compute_standings(pairs: Iterable[Pair]) -> list[Standing]:
    scores: dict[str, Counter[str]] = {}
    for pair in pairs:
        scores.setdefault(pair.a, Counter()).update(won=pair.wins_a, drawn=pair.draws, lost=pair.wins_b)
        scores.setdefault(pair.b, Counter()).update(won=pair.wins_b, drawn=pair.draws, lost=pair.wins_a)
    standings = [
        Standing(name, score.total(), score["won"], score["drawn"], score["lost"], score["won"] + score["drawn"] / 2)
        for name, score in scores.items()
    ]
    return sorted(standings, key=lambda standing: (-standing.points, standing.participant))


def parse_participants(body: SshTournamentRun) -> list[str]:
    """Return the participant names, expanding tier ranges such as D1-D5. Raises Problem if they are invalid."""
    if body.tiers and body.participants:
        raise Problem(Code.INVALID, "`tiers` is an alias for `participants`; specify only one of them")
    requested = body.tiers or body.participants
    requested_names = requested.split(",", MAX_PARTICIPANTS) if isinstance(requested, str) else requested
    names: list[str] = []
    for name in requested_names:
        if bounds := re.fullmatch(r"D(\d{1,3})-D(\d{1,3})", name.strip()):
            first, last = int(bounds[1]), int(bounds[2])
            if first > last:
                message = f"invalid tier range {bounds[0]!r}: the lower tier must come first; use D{last}-D{first}"
                raise Problem(Code.INVALID, message)
            names += [f"D{tier}" for tier in range(first, last + 1)]
        else:
            names.append(name.strip())
        if len(names) > MAX_PARTICIPANTS:
            raise Problem(Code.INVALID, f"too many participants: a tournament supports at most {MAX_PARTICIPANTS}")
    invalid_names = [name for name in names if not 0 < len(name) <= 32]
    if invalid_names or len(set(names)) < len(names) or len(names) < 2:
        raise Problem(
            Code.INVALID,
            f"invalid participants {', '.join(names)!r}: expected at least 2 distinct names of 1 to 32 characters",
        )
    return names


def build_tournament_work_items(
    body: SshTournamentRun, names: list[str], needs: Needs, at_ms: int, max_items: int
) -> list[AddWork]:
    """Build a tournament's work items deterministically. Raises Problem if there are more than `max_items`."""
    games_per_item = body.games_per_shard or body.games_per_matchup
    shards = len(names) * (len(names) - 1) // 2 * -(-body.games_per_matchup // games_per_item)
    if shards > max_items:
        raise Problem(Code.INVALID, f"{len(names)} participants require {shards} work items; the limit is {max_items}")
    pairs = combinations(names, 2)
    games = [
        min(games_per_item, body.games_per_matchup - played)
        for played in range(0, body.games_per_matchup, games_per_item)
    ]
    labels = needs.labels if SSH in needs.labels else (SSH, *needs.labels)
    common_params = {
        "run_id": body.run_id,
        "shards": str(shards),
        "board": body.board,
        "players": str(body.num_players),
        "think_time_scale": param_to_string(body.think_time_scale),
        "max_moves": str(body.max_moves),
        "wilson_confidence": param_to_string(body.wilson_confidence),
        "nn_model_id": body.nn_model_id,
        **{name: param_to_string(value) for name, value in body.params.items()},
    }
    commands = []
    for number, ((a, b), count) in enumerate((pair, count) for pair in pairs for count in games):
        pair = {"participant_a": a, "participant_b": b, "games": str(count), "seed": str(body.seed + number)}
        commands.append(
            AddWork(
                work=build_ssh_tournament_item_id(body.run_id, number),
                work_type=WORK_TYPE,
                config=f"{body.board}_{body.num_players}p",
                priority=body.priority,
                template=body.template,
                params=common_params | pair,
                needs=replace(needs, labels=labels, peers=body.hosts),
                max_attempts=body.retries + 1,
                timeout_ms=round(body.job_timeout_sec * 1000),
                at_ms=at_ms,
            )
        )
    return commands


def plan_tournament(
    state: State, body: SshTournamentRun, names: list[str], at_ms: int, max_items: int
) -> tuple[list[str], list[AddWork]]:
    """Return a tournament's hosts and work items. Raises Problem for a missing prerequisite or a run ID conflict."""
    enabled_hosts = [name for name, setting in state.hosts().items() if setting.enabled]
    unknown_hosts = [name for name in body.hosts if name not in enabled_hosts]
    if not enabled_hosts:
        raise Problem(Code.NOT_FOUND, "no SSH hosts are enabled; define one in a host/NAME setting")
    if unknown_hosts:
        raise Problem(
            Code.NOT_FOUND,
            f"unknown SSH hosts: {', '.join(unknown_hosts)}; available hosts: {', '.join(enabled_hosts)}",
        )
    template = state.template(body.template)
    if template is None:
        raise Problem(Code.NOT_FOUND, f"unknown setting template/{body.template}; add it or specify another template")
    commands = build_tournament_work_items(body, names, body.needs or template.needs or Needs(), at_ms, max_items)
    existing_item = state.work.get(commands[0].work)
    if existing_item is None and (
        missing_params := templates.find_placeholders_without_value(template, commands[0], ())
    ):
        message = (
            f"missing parameters for template {body.template!r}: {', '.join(missing_params)}; add them to `params`"
        )
        raise Problem(Code.INVALID, message)
    if existing_item is not None and replace(existing_item.spec, at_ms=0) != replace(commands[0], at_ms=0):
        raise Problem(Code.CONFLICT, f"run {body.run_id!r} already exists with other settings; choose another run_id")
    return list(body.hosts) or enabled_hosts, commands
