"""Invariants of every state, checked independently of the state machine's own counters and helpers."""

from __future__ import annotations

from collections import Counter, defaultdict
from itertools import pairwise
from typing import Any

from msgspec import UnsetType
from msgspec.structs import replace

from statemachine.champions.periods import list_champion_periods
from statemachine.earlier_levels.champions import infer_champion_periods
from statemachine.evaluation.elo import copy_result_rows, get_config_match_results
from statemachine.feature_levels import CHAMPION_PERIODS
from statemachine.indexes import Indexes, deadlines
from statemachine.indexes.sorted_tuples import SortedTuples
from statemachine.schema.branches import BranchStatus
from statemachine.schema.champions import ChampionPeriod
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.jobs import JOB_TRANSITIONS, LIVE_JOB, Actual, Desired, Job
from statemachine.schema.matches import Match
from statemachine.schema.models import ModelStatus
from statemachine.schema.tables import Row
from statemachine.schema.work import LIVE_WORK, OPEN_WORK, WORK_TRANSITIONS, Work, WorkStatus
from statemachine.state import State
from statemachine.types import MatchResult, Tally
from statemachine.work.retention import get_match_lifetime_ms


def check_step(old: Row | None, new: Row | None) -> None:
    """Check one record update: only allowed transitions occur, and final values do not change."""
    if isinstance(old, Work) and isinstance(new, Work):
        may_be_reopened = old.status in (WorkStatus.FAILED, WorkStatus.EXPIRED) and old.error_class == "lost"
        is_reopened = may_be_reopened and new.status is WorkStatus.RUNNING
        is_kept_closed = old.status in (WorkStatus.FAILED, WorkStatus.EXPIRED) and new.status is WorkStatus.CANCELLED
        is_usual = old.status is new.status or (old.status, new.status) in WORK_TRANSITIONS
        has_regained_lines = bool(old.shares) and old.status is WorkStatus.CANCELLED and new.status in LIVE_WORK
        assert is_usual or is_reopened or has_regained_lines or is_kept_closed
        assert old.status is not WorkStatus.COMPLETED, "a completed item was written again"
        got = new.spec.inputs[: len(old.spec.inputs)]  # Files from dependencies are appended after the original inputs.
        assert (old.spec, old.seq) == (replace(new.spec, inputs=got), new.seq)
        assert new.grants >= old.grants
    if isinstance(old, Job) and isinstance(new, Job):
        assert old.actual is new.actual or (old.actual, new.actual) in JOB_TRANSITIONS or old.desired_on_return
        assert old.actual in LIVE_JOB or old.desired_on_return, "a job that is over was written again"
        assert not new.desired_on_return or new.actual is Actual.LOST
        assert not new.awaited_until_ms or new.desired_on_return
        assert (old.fence, old.peer, old.work) == (new.fence, new.peer, new.work)
        if new.actual in LIVE_JOB and new.times_restarted == old.times_restarted:
            # A restarted program resets its counters.
            assert all(new.counts[k] >= v for k, v in old.counts.items()), "progress went backwards"
    assert not isinstance(old, ChampionPeriod), "history was rewritten"
    if isinstance(old, Match) and isinstance(new, Match):
        assert (old.result, old.config, old.voided) == (new.result, new.config, "")


def check_rows(state: State) -> None:
    """Check that work items and jobs are consistent, totals are correct, and each config has at most one champion."""
    _check_work_and_jobs(state)
    _check_checkpoints(state)
    _check_sums(state)
    _check_models(state)
    _check_champion_periods(state)
    for table in deadlines.DUE_TIMES:
        _check_deadlines(state, table)


def _check_checkpoints(state: State) -> None:
    """Check that each checkpoint belongs to an item that has not completed, and is listed in its job's outputs."""
    for row in state.artifacts.values():
        if row.kind == "checkpoint":
            job = state.jobs[row.job]
            assert state.work[job.work].status is not WorkStatus.COMPLETED
            assert row.digest in {output.digest for output in job.outputs}


def _first_job(job: Job) -> str:
    return job.gang.first_job if job.gang else job.job


def _check_gangs(state: State) -> None:
    """Check that a gang has all of its members, that they start together and that they stop together."""
    gangs: dict[str, list[Job]] = defaultdict(list)
    for job in state.jobs.values():
        assert bool(job.gang) == (job.needs.nodes > 1)
        if job.gang:
            gangs[job.gang.first_job].append(job)
    for members in gangs.values():
        size = members[0].needs.nodes
        assert sorted(member.rank for member in members) == list(range(size)), "a gang lacks a member"
        assert len({member.peer for member in members}) == size
        if any(member.started_at_ms or member.actual is Actual.SUCCEEDED for member in members):
            assert all(member.gang and member.gang.ready for member in members), "a member ran before the barrier"
            assert len({(m.gang.address, m.gang.port, m.gang.checkpoint) for m in members if m.gang}) == 1
        is_ending = any(m.desired is Desired.STOP and not (m.rank and m.actual is Actual.SUCCEEDED) for m in members)
        assert not is_ending or all(member.desired is Desired.STOP for member in members), "a member runs on alone"
        assert not any(member.outputs for member in members if member.rank)


def _check_shared_jobs(state: State) -> None:
    """Check that a line belongs to at most one live job, and that only the job's last line is running."""
    for job in state.jobs.values():
        if job.shared:
            assert job.actual not in LIVE_JOB, "the row of a line in a shared job is live"
            assert not job.desired_on_return
            assert state.work[job.work].line
    for key, row in state.work.items():
        if row.shares:
            assert row.grants == 1, "the item of a shared job was repeated"
            assert row.status not in (WorkStatus.PENDING, WorkStatus.FAILED)
        if row.status in LIVE_WORK and (owner := state.work[state.jobs[row.job].work]) is not row:
            assert row.line
            assert owner.shares
            assert owner.status in LIVE_WORK, "a line waits for a shared job that has ended"
            assert key in (owner.shares.names if row.status is WorkStatus.CLAIMED else owner.shares.names[-1:])


def _check_work_and_jobs(state: State) -> None:
    current_jobs = [job for job in state.jobs.values() if job.actual in LIVE_JOB and not job.replaced]
    attempts = {(job.work, _first_job(job)) for job in current_jobs}
    live = Counter(work for work, _ in attempts)
    assert all(n == 1 for n in live.values()), "an item has two live attempts"
    _check_gangs(state)
    _check_shared_jobs(state)
    fences = [job.fence for job in state.jobs.values()]
    assert len(set(fences)) == len(fences)
    assert max(fences, default=0) <= state.cluster.fence
    for job in state.jobs.values():
        assert job.work in state.work, "a job outlived its item"
        if job.replaced:
            origin = state.work[job.work].origin
            is_of_pipeline = not origin or origin.creator == "pipeline"
            may_overlap = is_of_pipeline or (job.outlasts_lease and job.returned_at_ms)
            assert may_overlap or job.desired is Desired.STOP, "a job runs that must not overlap another"
        elif job.actual in LIVE_JOB:
            assert state.work[job.work].job == _first_job(job)
    names: Counter[str] = Counter()
    for key, row in state.work.items():
        assert 0 <= row.attempts <= row.spec.max_attempts
        if row.status in OPEN_WORK and row.spec.unique:
            names[row.spec.unique] += 1
        job = state.jobs.get(row.job)
        if row.status is WorkStatus.PENDING:
            assert row.job == ""
        elif row.status in LIVE_WORK and job is not None and job.gang:
            assert key in live, "an item is still assigned although all members of its gang have ended"
        elif row.status is WorkStatus.CLAIMED:
            assert job is not None
            # A line stays claimed in a running shared job, unless it is the last line.
            assert job.actual in (LIVE_JOB if job.work != key else (Actual.PENDING, Actual.STARTING))
        elif row.status is WorkStatus.RUNNING:
            assert job is not None
            assert job.actual is Actual.RUNNING
        elif row.status is WorkStatus.COMPLETED:
            assert job is not None
            assert job.actual in (Actual.SUCCEEDED, Actual.STOPPED)
        elif row.status in (WorkStatus.FAILED, WorkStatus.EXPIRED):
            assert key not in live
    assert all(n == 1 for n in names.values()), "two open items hold one unique name"


Sums = dict[tuple[int, int], tuple[int, int, int]]


def _add(sums: Sums, tally: tuple[Tally, ...], flip: bool) -> None:
    for t in tally:
        seats = (t.seats_b, t.seats_a) if flip else (t.seats_a, t.seats_b)
        w, v, d = sums.get(seats, (0, 0, 0))
        won, lost = (t.wins_b, t.wins_a) if flip else (t.wins_a, t.wins_b)
        sums[seats] = (w + won, v + lost, d + t.draws)


def _plain(tally: tuple[Tally, ...]) -> Sums:
    return {(t.seats_a, t.seats_b): (t.wins_a, t.wins_b, t.draws) for t in tally}


def _histogram(results: list[tuple[MatchResult, bool]]) -> list[int]:
    bins: Counter[int] = Counter()
    for result, flip in results:
        top = len(result.histogram) - 1
        for h, n in enumerate(result.histogram):
            bins[top - h if flip else h] += n
    return [bins[h] for h in range(max(bins, default=-1) + 1)]


def _check_sums(state: State) -> None:
    met: dict[tuple[str, str, str], list[tuple[MatchResult, bool]]] = defaultdict(list)
    tested: dict[str, list[tuple[MatchResult, bool]]] = defaultdict(list)
    for match in state.matches.values():
        if match.voided:
            continue
        result = match.result
        a, b = sorted((result.a, result.b))
        met[match.config, a, b].append((result, a != result.a))
        if match.gauntlet:
            spec = state.gauntlets[match.gauntlet].spec
            if spec.opponent in (result.a, result.b):
                tested[match.gauntlet].append((result, result.a == spec.opponent))
    assert {(s.config, s.a, s.b) for s in state.standings.values()} >= set(met)
    for key, row in state.standings.items():
        assert key == f"{row.config} {row.a} {row.b}"
        results = met[row.config, row.a, row.b]
        assert row.matches
        if row.matches > len(results) and 0 < get_match_lifetime_ms(state) <= state.now_ms:
            continue  # The standing also counts expired matches.
        sums: Sums = {}
        for result, flip in results:
            _add(sums, result.tally, flip)
        assert (_plain(row.tally), row.matches) == (sums, len(results))
        assert [*row.histogram, *[0] * 65][:65] == [*_histogram(results), *[0] * 65][:65]
    for name, gauntlet in state.gauntlets.items():
        if gauntlet.status is GauntletStatus.RUNNING:
            sums = {}
            for result, flip in tested[name]:
                _add(sums, result.tally, flip)
            assert _plain(gauntlet.tally) == sums


def _check_models(state: State) -> None:
    champions = Counter(m.config for m in state.models.values() if m.status is ModelStatus.CHAMPION)
    formers = {m.config for m in state.models.values() if m.status is ModelStatus.FORMER}
    assert all(n == 1 for n in champions.values()), "a config has two champions"
    # A branch may use the champion of another config instead. Recovered models can belong to a branch that a restore
    # has forgotten.
    assert {key for key in formers if "." not in key} <= set(champions), "a config lost its champion"
    for key, row in state.branches.items():
        assert key in champions or state.index.champions.get(key, "") == row.model, "a branch lost its champion"
        assert (state.config(key) is not None) is (row.status is BranchStatus.RUNNING), "a branch lost its settings"


def _check_champion_periods(state: State) -> None:
    """Check that each config's history, stored or inferred, is in order and ends with its champion."""
    list_periods = list_champion_periods if state.cluster.supports(CHAMPION_PERIODS) else infer_champion_periods
    for config, periods in list_periods(state, {*state.index.models, *state.index.champions}).items():
        assert (periods[-1].model if periods else "") == state.index.champions.get(config, ""), "a period is missing"
        for earlier, later in pairwise(periods):
            assert earlier.started_at_ms <= later.started_at_ms
            assert earlier.model != later.model


def _check_deadlines(state: State, table: str) -> None:
    queued = state.index.queued[table]
    for key in state.tables[table]:
        effective = state.row_deadline_ms(table, key)
        assert not effective or 0 < queued.get(key, 0) <= effective, "a row would get its turn too late"
    heap = set(state.index.deadlines)
    assert all((due, table, key) in heap for key, due in queued.items()), "a row is in no queue"


def plain_indexes(index: Indexes) -> dict[str, Any]:
    """Return the indexes as plain data, without the deadlines, which heartbeats extend.

    A holder's files, an item's dependents, a gauntlet's matches and a config's records are unordered.
    """
    unordered = ("held", "dependents", "gauntlet_work", "standings", "usage", "speeds", "branches", "generations")
    unordered += ("jobs_by_archive", "archives_by_type")
    plain: dict[str, Any] = {name: getattr(index, name) for name in (*unordered, "model_states")}
    caches = ("rated", "result_versions", "first_ancestors")
    for name, value in vars(index).items():
        if name in ("deadlines", "queued", "updaters", "classes", *caches, *plain):
            continue
        if isinstance(value, set | SortedTuples):
            plain[name] = sorted(value)
        else:
            plain[name] = {k: list(v) if isinstance(v, SortedTuples | dict) else v for k, v in value.items()}
    plain["classes"] = {
        (t, c): (g.counts, list(g.queue), g.live, g.pending_pipeline_items, g.pending_by_requirements)
        for t, c, g in index.groups()
    }
    return plain


def rebuilt(state: State) -> State:
    """Build a new state from the same records, loading the settings first."""
    fresh = State()
    fresh.load({name: rows.values() for name, rows in state.tables.items()})
    return fresh


def check_indexes(state: State) -> None:
    """Check that the maintained indexes equal indexes rebuilt from the records, and that counts match a full scan."""
    fresh = rebuilt(state)
    assert plain_indexes(state.index) == plain_indexes(fresh.index)
    index = state.index
    listed = [w for w in state.work.values() if not w.shares]
    assert {s: n for s, n in index.work_by_status.items() if n} == Counter(w.status for w in listed)
    assert index.work_by_type_and_status == Counter((w.spec.work_type, w.status) for w in listed)
    assert {s: n for s, n in index.peers_by_status.items() if n} == Counter(p.status for p in state.peers.values())
    live = [j for j in state.jobs.values() if j.actual in LIVE_JOB]
    assert index.total_live_jobs == len(live)
    assert index.replaced_jobs == {job.job for job in live if job.replaced}
    current = [job for job in live if not job.replaced]
    assert index.count_live_jobs_by_type() == Counter(j.work_type for j in current)
    assert Counter({(t, c): g.live for t, c, g in index.groups()}) == Counter((j.work_type, j.config) for j in current)
    open_work = [w for w in state.work.values() if w.status in OPEN_WORK]
    assert index.readers == Counter(digest for w in open_work for digest in w.reads)
    kept = [{*w.kept, *w.reads} for w in state.work.values() if w.kept]
    assert index.kept == Counter(digest for files in kept for digest in files)
    playing = Counter(w.spec.gauntlet for w in open_work if w.spec.gauntlet)
    assert {name: len(items) for name, items in index.gauntlet_work.items()} == playing
    for config, table in index.rated.items():
        assert table == get_config_match_results(fresh, config), "ratings are computed from old rows"
    for config in index.branches:
        assert copy_result_rows(state, config)() == get_config_match_results(fresh, config)
    assert index.tokens == {row.sha256: row for row in state.tokens.values()}
    counted = [m for m in state.matches.values() if not m.voided and not isinstance(m.counted, UnsetType)]
    played = Counter((m.counted.plan, m.counted.meeting, *sorted((m.result.a, m.result.b))) for m in counted)
    assert index.meetings == fresh.index.meetings
    assert {(p, *key): row.matches for p, sums in index.meetings.items() for key, row in sums.items()} == played
    pending = [w for w in open_work if w.status is WorkStatus.PENDING]
    assert sum(len(group.queue) for _, _, group in index.groups()) == len(pending)
    for work_type, config, group in index.groups():
        assert group.live or any(group.counts.values()), "a class of which nothing is open is kept"
        here = [w for w in pending if (w.spec.work_type, w.spec.config) == (work_type, config)]
        assert [name for _, _, name in group.queue] == [
            w.work for w in sorted(here, key=lambda w: (-w.spec.priority, w.seq))
        ]


def check_copies(state: State) -> None:
    """Check that the table copies contain the same records as the tables, in the same order."""
    for name, rows in state.copies.tables.items():
        assert list(rows.items()) == list(state.tables[name].items()), name
