"""Computes the status and standings of a tournament on SSH hosts, which is stored only as its work items."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.ssh_tournaments import (
    ItemState,
    Pair,
    SshTournament,
    SshTournamentLine,
    Standing,
)
from statemachine.errors import Code
from statemachine.generated_ids import build_ssh_tournament_item_id, read_ssh_tournament_run_id
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus, get_last_job_id
from statemachine.state import State
from statemachine.tallies import wins_draws_losses

#: Maximum number of work items examined to compute a tournament's status.
MAX_SHARDS = 10_000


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
