"""Sizes evaluation jobs to fit their time limit, from the durations of earlier jobs.

A test or tournament is sized from its own jobs, because each has its own time control. Rating games, and a gating match
that has no results yet, use the recent jobs of the config's `gate` stage.

A short job says little about a long one, since its duration may be mostly startup time or a nearly empty batch. Jobs
are therefore shortened only for a node on which a job ended early or came near the limit.
"""

from __future__ import annotations

from itertools import islice
from typing import NamedTuple

from statemachine import generated_ids
from statemachine.schema.jobs import Actual
from statemachine.schema.matches import Match
from statemachine.state import State
from statemachine.tallies import total_games

#: A shortened job is expected to take this percentage of its time limit, because the lengths of games vary.
TARGET_PERCENT = 75
#: Number of most recent matches that are examined.
MAX_RECENT_MATCHES = 500
#: A job is ignored if it finished this many time limits before the newest job, since its node may be gone.
MAX_AGE_IN_TIME_LIMITS = 8


class MeasuredJob(NamedTuple):
    """A finished evaluation job that reported games."""

    node: str
    finished_at_ms: int
    duration_ms: int
    played_groups: int
    #: Whether the job ran to its end instead of being stopped.
    has_succeeded: bool
    #: Whether the job was stopped, or was shortened because an earlier attempt reached the time limit.
    has_ended_early: bool

    def estimate_groups_within(self, limit_ms: int) -> int:
        """Return how many groups the job's node can be expected to play within a time limit."""
        groups = self.played_groups * limit_ms * TARGET_PERCENT // (100 * self.duration_ms)
        is_known_to_fit = self.has_succeeded and self.duration_ms <= limit_ms
        return max(groups, self.played_groups if is_known_to_fit else 1)


def fit_groups_to_time_limit(state: State, key: str, test: str, groups: int, group_games: int, limit_ms: int) -> int:
    """Return `groups`, or the smaller number that the slowest node plays within `limit_ms`.

    `test` is the gating match or match plan that the games belong to, if any.
    """
    jobs = _measure_recent_jobs(state, key, test, group_games)
    longest_job_by_node: dict[str, MeasuredJob] = {}
    slow_nodes = set()
    for job in jobs:
        if jobs[0].finished_at_ms - job.finished_at_ms > MAX_AGE_IN_TIME_LIMITS * max(limit_ms, job.duration_ms):
            continue
        if job.duration_ms > longest_job_by_node.setdefault(job.node, job).duration_ms:
            longest_job_by_node[job.node] = job
        is_informative = job.has_ended_early or 2 * job.duration_ms >= limit_ms
        if is_informative and job.estimate_groups_within(limit_ms) < groups:
            slow_nodes.add(job.node)
    estimates = [longest_job_by_node[node].estimate_groups_within(limit_ms) for node in slow_nodes]
    return min([groups, *estimates])


def _measure_recent_jobs(state: State, key: str, test: str, group_games: int) -> list[MeasuredJob]:
    """Return the recent jobs that played under the same conditions as the next job, newest first."""
    own_matches = state.index.test_matches.get(test, {})
    uses_own_matches = bool(own_matches) or test in state.plans
    matches = own_matches if uses_own_matches else state.matches
    measured_jobs = []
    for match in islice(reversed(matches.values()), MAX_RECENT_MATCHES):
        job_name = generated_ids.read_job_of_match(match.match)
        job = state.jobs.get(job_name)
        item = state.work.get(job.work) if job is not None else None
        if job is None or item is None or match.voided or not job.started_at_ms:
            continue
        if not uses_own_matches and (job.config != key or item.spec.gauntlet in state.plans):
            continue
        played_groups = count_played_groups(match, group_games)
        requested_groups = item.spec.params.get("groups", "")
        if not played_groups or not requested_groups.isdecimal():
            continue
        # No game counts after the time limit, so the grace period and the upload are not playing time.
        duration_ms = min(job.measure_run_ms(state.now_ms), job.timeout_ms)
        has_succeeded = job.actual is Actual.SUCCEEDED
        was_shortened = bool(item.failed_on) and played_groups < int(requested_groups)
        has_ended_early = was_shortened or not has_succeeded
        measured_jobs.append(
            MeasuredJob(
                job.peer, job.finished_at_ms, max(duration_ms, 1), played_groups, has_succeeded, has_ended_early
            )
        )
    return measured_jobs


def count_played_groups(match: Match, group_games: int) -> int:
    """Return the number of whole groups in a match, which is less than requested if its job ended early."""
    return total_games(match.result.tally) // group_games
