"""Follows a broken worker's games into training, by the programs' own records."""

from __future__ import annotations

import re
from collections.abc import Iterator

from tests.system.real_fleet.record import ProgramRun, Record

OUT_WITHIN_S = 300
MAX_SHARE = 0.05
#: A training item that already has its games can start this much later.
START_DELAY_S = 30


def _list_spoiled_runs(record: Record) -> list[ProgramRun]:
    runs = (run for run in record.programs if run.stage == "selfplay" and run.started_s > record.fault_s)
    return [run for run in runs if run.machine in record.victims]


def _measure_time_in_selfplay_s(record: Record) -> float:
    ends_s = (run.ended_s or record.ended_s for run in _list_spoiled_runs(record))
    return max(ends_s, default=record.fault_s) - record.fault_s


def _compute_window_shares(record: Record) -> dict[float, float]:
    """Return the spoiled part of each training program's games, by the seconds from the fault to its start."""
    games = {run.job: run.games for run in record.programs}
    spoiled_jobs = {run.job for run in _list_spoiled_runs(record)}
    shares = {}
    for run in record.programs:
        if run.window and run.started_s > record.fault_s:
            spoiled_games = sum(games[job] for job in run.window if job in spoiled_jobs)
            shares[run.started_s - record.fault_s] = spoiled_games / sum(games[job] for job in run.window)
    return shares


def describe_spoiled_games(record: Record) -> Iterator[str]:
    runs, playing_s = _list_spoiled_runs(record), _measure_time_in_selfplay_s(record)
    yield f"the broken worker played {sum(run.games for run in runs)} games in {len(runs)} jobs, for {playing_s:.0f} s"
    shares = (f"{share:.1%} after {after_s:.0f} s" for after_s, share in _compute_window_shares(record).items())
    yield f"its part of each training window: {', '.join(shares)}"


def list_spoiled_training(record: Record) -> Iterator[str]:
    playing_s = _measure_time_in_selfplay_s(record)
    if playing_s > OUT_WITHIN_S:
        yield f"the broken worker still played {playing_s:.0f} s after its fault; expected at most {OUT_WITHIN_S} s"
    first_clean_s = min(playing_s, OUT_WITHIN_S) + START_DELAY_S
    later_shares = [share for after_s, share in _compute_window_shares(record).items() if after_s > first_clean_s]
    if not later_shares:
        yield "no training job started after the broken worker's time in self-play"
    elif max(later_shares) >= MAX_SHARE:
        yield f"the broken worker has {max(later_shares):.1%} of a later window; expected under {MAX_SHARE:.0%}"
    if not any(set(record.victims) & set(re.findall(r"\w+", alert["sentence"])) for alert in record.alerts):
        yield "no alert names the broken worker"
