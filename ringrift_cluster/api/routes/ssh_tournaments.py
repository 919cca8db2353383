"""Tournaments on hosts that have only an SSH server: run, status and cancel.

A tournament is its items and nothing else. They are named after its run id, so the same request again adds nothing, and
its status and standings are computed from them. An item that fails on a host is tried again on another one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from itertools import combinations

from fastapi import APIRouter
from msgspec.structs import replace

from executors.jobs import templates
from ringrift_cluster.api.dependencies import READ, SUBMIT, Body, CurrentCall, Query
from ringrift_cluster.api.errors import rejection_problem
from ringrift_cluster.api.reads import page_of, read_each, read_state
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import propose
from ringrift_cluster.protocol.base import View, as_text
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
from statemachine.commands import Signed
from statemachine.commands.work import AddWork, CancelWork
from statemachine.errors import Code, Rejected
from statemachine.replica import Consistency
from statemachine.schema.peers import SSH
from statemachine.schema.work import LIVE_WORK, OPEN_WORK, Work, WorkStatus
from statemachine.state import State
from statemachine.tallies import score_of
from statemachine.types import Needs

router = APIRouter(tags=["tournaments on hosts"], route_class=ApiRoute)


@router.post("/ssh_tournament/run", dependencies=[SUBMIT])
async def run(call: CurrentCall, body: Body[SshTournamentRun]) -> SshTournamentStarted:
    """Play a tournament on hosts.

    Every pair of participants plays `games_per_matchup` games, as one item or as several.

    The same run again adds nothing and is answered alike; another one under its id is refused. An item that fails
    is tried again `retries` times, on another host first. `dry_run` shows the items.
    """
    services = call.services
    at_ms, most = services.wall_ms(), services.limits.items
    # Whatever a body may hold is gone through here and not on the thread of consensus, where the plan is made.
    participants = tiers_of(body)
    hosts, commands = await read_state(call, lambda state: plan(state, body, participants, at_ms, most))
    repeats = [False] * len(commands)
    if not body.dry_run:
        for number, result in enumerate(await propose(call, commands)):
            if isinstance(result, Rejected):
                raise rejection_problem(result)
            repeats[number] = bool(result.value.get("repeat"))
    shards = [
        Shard(c.work, c.params["participant_a"], c.params["participant_b"], int(c.params["games"]), repeat)
        for c, repeat in zip(commands, repeats, strict=True)
    ]
    status = "planned" if body.dry_run else "repeated" if all(repeats) else "started"
    pairs = len({(shard.a, shard.b) for shard in shards})
    return SshTournamentStarted(body.run_id, status, hosts, pairs, shards, call.index or 0)


@router.get("/ssh_tournament/status", dependencies=[READ])
async def status(call: CurrentCall, query: Query[SshTournamentQuery]) -> SshTournamentList | SshTournament:
    """What a tournament on hosts has come to.

    Computed from the items; each game counts once, however often its item was tried. Without `run_id`: the runs.
    """
    if query.run_id:
        return await read_state(call, lambda state: tournament(state, query.run_id), query)
    rows, after = await read_state(call, lambda state: page_of(state.work, query, is_first), query)
    return SshTournamentList(await read_each(call, lambda _: rows, line), after)


@router.post("/ssh_tournament/cancel", dependencies=[SUBMIT])
async def cancel(call: CurrentCall, body: Body[SshTournamentCancel]) -> SshTournamentCancelled:
    """End a tournament on hosts.

    Items that wait are cancelled and what runs is told to stop; games of completed items stay counted.

    Again, or on a run that is over, it changes nothing. With a token each item leaves an event with its name. An item
    that `POST /ssh_tournament/run` adds at the same time may be missed: the status is running then, so cancel again.
    """
    # Another node may have added the run a moment ago.
    rows, _ = await read_state(
        call, lambda state: items_of(state, body.run_id), View(consistency=Consistency.LINEARIZABLE)
    )
    ends = [row for row in rows if row.status in OPEN_WORK]
    reason, by = body.reason or f"the tournament {body.run_id} was cancelled", call.caller.name
    commands = [CancelWork(row.work, reason) for row in ends]
    results = await propose(call, [Signed(by, command) for command in commands] if by else commands)
    # One that is refused has completed meanwhile, and counts.
    ended = [row for row, result in zip(ends, results, strict=True) if not isinstance(result, Rejected)]
    stopping = sum(row.status in LIVE_WORK for row in ended)
    index = call.index or 0
    now = await read_state(call, lambda state: tournament(state, body.run_id).status)
    return SshTournamentCancelled(body.run_id, now, len(ended), stopping, index)


#: items of a run that its status goes through
MAX_SHARDS = 10_000
#: participants of one run: beyond it their pairs could not be items of one run anyway
MAX_NAMES = 256
#: what an attempt of a pair counts, from the side of its first participant
WON, DRAWN, LOST = "wins_a", "draws", "wins_b"


def work_id(run_id: str, number: int) -> str:
    return f"ssh-tournament/{run_id}/{number}"


def _number(row: Work, name: str) -> int:
    """A parameter of an item as a number: whoever may add items may have given such an item any text."""
    said = row.spec.params.get(name, "")
    return int(said) if said.isascii() and said.isdecimal() and len(said) < 10 else 0


def items_of(state: State, run_id: str) -> tuple[list[Work], int]:
    """The items of a run that are known, and how many it has. Raises Problem when nothing of it is known."""
    first = state.work.get(work_id(run_id, 0))
    if first is None:
        raise Problem(Code.NOT_FOUND, f"no run {run_id!r} is known; it may be past its retention")
    return _items_after(state, first)


def _items_after(state: State, first: Work) -> tuple[list[Work], int]:
    total = max(1, min(_number(first, "shards"), MAX_SHARDS))
    stem = first.work.removesuffix("0")
    return [row for n in range(total) if (row := state.work.get(f"{stem}{n}")) is not None], total


def is_first(row: Work) -> bool:
    """Whether an item is the first one of a run."""
    return row.work == work_id(_run_of(row), 0)


def _run_of(row: Work) -> str:
    return row.work.removeprefix("ssh-tournament/").partition("/")[0]


def line(state: State, first: Work) -> SshTournamentLine:
    """The run with this first item, in few words."""
    rows, total = _items_after(state, first)
    by_status = Counter(row.status for row in rows)
    return SshTournamentLine(_run_of(first), _come_to(by_status, total), by_status[WorkStatus.COMPLETED], total)


def _come_to(by_status: Counter[WorkStatus], total: int) -> str:
    if any(by_status[status] for status in OPEN_WORK):
        return "running"
    if by_status[WorkStatus.COMPLETED] == total:
        return "completed"
    return "cancelled" if by_status[WorkStatus.CANCELLED] else "failed"


def tournament(state: State, run_id: str) -> SshTournament:
    """What a run has come to. Raises Problem when nothing of it is known."""
    rows, total = items_of(state, run_id)
    scores: dict[tuple[str, str], Counter[str]] = {}
    for row in rows:
        scores.setdefault(_pair(row), Counter()).update(_score(state, row))
    pairs = [Pair(a, b, s.total(), s[WON], s[DRAWN], s[LOST]) for (a, b), s in scores.items()]
    by_status = Counter(row.status for row in rows)
    return SshTournament(
        run_id=run_id,
        status=_come_to(by_status, total),
        items_done=by_status[WorkStatus.COMPLETED],
        items_total=total,
        by_status={str(status): count for status, count in sorted(by_status.items())},
        games_done=sum(pair.games for pair in pairs),
        games_total=sum(_number(row, "games") for row in rows),
        items=[_item(state, row) for row in rows],
        pairs=pairs,
        standings=_standings(pairs),
    )


def _pair(row: Work) -> tuple[str, str]:
    return row.spec.params.get("participant_a", ""), row.spec.params.get("participant_b", "")


def _score(state: State, row: Work) -> dict[str, int]:
    """Games of a completed item: its match while that counts, else what its attempt counted."""
    if row.status is not WorkStatus.COMPLETED:
        return {}
    job = state.jobs.get(row.job)
    match = state.matches.get(f"{row.job}@{job.fence}") if job is not None else None
    if match is None:
        return {name: row.counts.get(name, 0) for name in (WON, DRAWN, LOST)}
    if match.voided:
        return {}
    score = score_of(match.result.tally)
    return dict(zip((WON, DRAWN, LOST), score if match.result.a == _pair(row)[0] else score[::-1], strict=True))


def _item(state: State, row: Work) -> ItemState:
    job = state.jobs.get(row.job) or state.jobs.get(f"{row.work}.{row.grants}")
    games = _number(row, "games")
    host, reason = (job.peer if job else ""), row.reason if row.status is not WorkStatus.COMPLETED else ""
    return ItemState(row.work, *_pair(row), games, row.status, row.attempts, host, reason, row.failed_on)


def _standings(pairs: Iterable[Pair]) -> list[Standing]:
    sides: dict[str, Counter[str]] = {}
    for pair in pairs:
        sides.setdefault(pair.a, Counter()).update(won=pair.wins_a, drawn=pair.draws, lost=pair.wins_b)
        sides.setdefault(pair.b, Counter()).update(won=pair.wins_b, drawn=pair.draws, lost=pair.wins_a)
    rows = [
        Standing(name, s.total(), s["won"], s["drawn"], s["lost"], s["won"] + s["drawn"] / 2)
        for name, s in sides.items()
    ]
    return sorted(rows, key=lambda row: (-row.points, row.participant))


def tiers_of(body: SshTournamentRun) -> list[str]:
    """The participants by name. Raises Problem."""
    if body.tiers and body.participants:
        raise Problem(Code.INVALID, "tiers and participants are two names for one thing; give one of them")
    said = body.tiers or body.participants
    names: list[str] = []
    for name in said.split(",", MAX_NAMES) if isinstance(said, str) else said:
        first, dash, last = name.strip().partition("-")
        number, end = first[1:], last[1:]
        if dash and first[:1] == last[:1] == "D" and number.isdecimal() and end.isdecimal() and len(end) < 4:
            names += [f"D{tier}" for tier in range(int(number), int(end) + 1)]
        else:
            names.append(name.strip())
        if len(names) > MAX_NAMES:
            raise Problem(Code.INVALID, f"a tournament takes at most {MAX_NAMES} participants")
    bad = [name for name in names if not 0 < len(name) <= 32]
    if bad or len(set(names)) < len(names) or len(names) < 2:
        raise Problem(Code.INVALID, f"a tournament takes two or more different participants, not {', '.join(names)!r}")
    return names


def to_commands(body: SshTournamentRun, names: list[str], needs: Needs, at_ms: int, most: int) -> list[AddWork]:
    """The items of a run: the same for the same body. `needs` is what one takes. Raises Problem."""
    each = body.games_per_shard or body.games_per_matchup
    shards = len(names) * (len(names) - 1) // 2 * -(-body.games_per_matchup // each)
    if shards > most:
        raise Problem(Code.INVALID, f"{len(names)} participants make {shards} items, {most} are taken in one run")
    pairs = combinations(names, 2)
    games = [min(each, body.games_per_matchup - played) for played in range(0, body.games_per_matchup, each)]
    labels = needs.labels if SSH in needs.labels else (SSH, *needs.labels)
    common = {
        "run_id": body.run_id,
        "shards": str(shards),
        "board": body.board,
        "players": str(body.num_players),
        "think_time_scale": as_text(body.think_time_scale),
        "max_moves": str(body.max_moves),
        "wilson_confidence": as_text(body.wilson_confidence),
        "nn_model_id": body.nn_model_id,
        **{name: as_text(value) for name, value in body.params.items()},
    }
    made = []
    for number, ((a, b), count) in enumerate((pair, count) for pair in pairs for count in games):
        pair = {"participant_a": a, "participant_b": b, "games": str(count), "seed": str(body.seed + number)}
        made.append(
            AddWork(
                work=work_id(body.run_id, number),
                work_type=WORK_TYPE,
                config=f"{body.board}_{body.num_players}p",
                priority=body.priority,
                template=body.template,
                params=common | pair,
                needs=replace(needs, labels=labels, peers=body.hosts),
                max_attempts=body.retries + 1,
                timeout_ms=round(body.job_timeout_sec * 1000),
                at_ms=at_ms,
            )
        )
    return made


def plan(
    state: State, body: SshTournamentRun, names: list[str], at_ms: int, most: int
) -> tuple[list[str], list[AddWork]]:
    """The hosts of a run and its items, when all is there that it takes. Raises Problem."""
    known = [name for name, setting in state.hosts().items() if setting.enabled]
    missing = [name for name in body.hosts if name not in known]
    if not known:
        raise Problem(Code.NOT_FOUND, "there is no host to play on yet; describe one in a setting host/NAME")
    if missing:
        raise Problem(Code.NOT_FOUND, f"no host is called {', '.join(missing)}; hosts are {', '.join(known)}")
    template = state.template(body.template)
    if template is None:
        raise Problem(Code.NOT_FOUND, f"no setting template/{body.template} exists; add it, or name another template")
    commands = to_commands(body, names, body.needs or template.needs or Needs(), at_ms, most)
    old = state.work.get(commands[0].work)
    if old is None and (lacking := templates.missing(template, commands[0], ())):
        text = (
            f"template {body.template!r} asks for {', '.join(lacking)}, which the run does not give; add it to params"
        )
        raise Problem(Code.INVALID, text)
    if old is not None and replace(old.spec, at_ms=0) != replace(commands[0], at_ms=0):
        raise Problem(Code.CONFLICT, f"the run {body.run_id!r} exists with other content; choose another run_id")
    return list(body.hosts) or known, commands
