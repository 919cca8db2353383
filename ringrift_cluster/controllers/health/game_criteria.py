"""The three ways in which a node's self-play games can deviate: their length, their outcomes and their speed.

A criterion rates a job against another node, the witness. A severity of 0 means that they are alike, and a severity of
1 or more is a gross deviation.
"""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from statistics import median

from executors.text.plurals import format_count
from statemachine.schema.selfplay_nodes import SelfplaySample, SelfplaySamples

Jobs = Sequence[SelfplaySample]

#: The ratio of two mean lengths that is gross.
LENGTH_RATIO = 3
#: No game is this short on average, so one other node suffices to show which of the two is wrong.
DEGENERATE_MOVES = 2
#: The share of games with another outcome that is gross. An engine may search deeper on another kind of device.
OUTCOME_SHIFT, OUTCOME_SHIFT_ACROSS_DEVICES = 0.4, 0.7
#: The log-likelihood ratio from which a difference is no accident. Chance reaches it about once in e^25 comparisons.
MIN_EVIDENCE = 25
#: The other nodes must have played this many games together.
MIN_OTHER_GAMES = 32
#: This many pairs of successive jobs show how much the jobs of one model vary.
MIN_PAIRS = 8
#: The ratio of two speeds that is gross, and the same against a single other node.
SPEED_RATIO, LONE_SPEED_RATIO = 15, 20
#: A node that has more cores, or fewer jobs on its GPU, may be faster by this multiple of its advantage.
ADVANTAGE_FACTOR = 3


@dataclass(frozen=True, slots=True)
class Player:
    """The sampled jobs of a node, grouped by what makes them comparable."""

    row: SelfplaySamples
    jobs_by_task: dict[int, list[SelfplaySample]]
    #: The jobs with a known run time, by setup and device.
    timed_jobs: dict[tuple[int, int], list[SelfplaySample]]

    @classmethod
    def from_row(cls, row: SelfplaySamples) -> Player:
        player = cls(row, {}, {})
        for job in row.samples:
            player.jobs_by_task.setdefault(job.task, []).append(job)
            if job.run_ms:
                player.timed_jobs.setdefault((job.setup, job.device), []).append(job)
        return player

    def list_jobs_with_comparable_speed(self, job: SelfplaySample) -> Jobs:
        return self.timed_jobs.get((job.setup, job.device), ()) if job.run_ms else ()


class Criterion(ABC):
    #: The votes against a node that outweigh one vote for it.
    accusers_per_defender: int
    #: Whether a job of any size can deviate by chance, because its games may share an opening.
    varies_by_job: bool

    @abstractmethod
    def resembles(self, latest_job: SelfplaySample, witness: Player) -> bool | None:
        """Return whether a node now plays as a witness does, or None if they cannot be compared."""

    @abstractmethod
    def rate_job(self, job: SelfplaySample, accused: Player, witness: Player) -> float | None:
        """Return the severity of a job whose task the witness has played, or None if they cannot be compared."""

    @abstractmethod
    def suffices_alone(self, jobs: Jobs, accused: Player, witness: Player) -> bool:
        """Return whether it is clear which of two nodes is wrong."""

    @abstractmethod
    def describe_deviation(self, jobs: Jobs, accusers: Sequence[Player]) -> str:
        """Return the figures of the deviation, or "" if chance could explain it."""


class _GameProperty(Criterion):
    """A property of the games themselves, which depends on the model and varies from game to game."""

    accusers_per_defender = 3
    varies_by_job = True

    @abstractmethod
    def _rate(self, jobs: Jobs, others: Jobs) -> float | None:
        """Return the severity of some jobs, or None if a job lacks the counts."""

    @abstractmethod
    def _compute_log_likelihood(self, jobs: Jobs) -> float:
        """Return the log-likelihood of the games under the distribution that fits them best."""

    @abstractmethod
    def _format_figures(self, jobs: Jobs, others: Jobs, nodes: str) -> str: ...

    def resembles(self, latest_job: SelfplaySample, witness: Player) -> bool | None:
        others = witness.jobs_by_task.get(latest_job.task) or witness.jobs_by_task[witness.row.samples[-1].task]
        severity = self._rate([latest_job], others)
        return None if severity is None else severity < 1

    def rate_job(self, job: SelfplaySample, accused: Player, witness: Player) -> float | None:
        return self._rate([job], witness.jobs_by_task[job.task])

    def describe_deviation(self, jobs: Jobs, accusers: Sequence[Player]) -> str:
        tasks = sorted({job.task for job in jobs})
        groups = [witness.jobs_by_task.get(task, []) for witness in accusers for task in tasks]
        groups = [group for group in groups if group and self._rate(jobs, group) is not None]
        others = [job for group in groups for job in group]
        if _count_games(others) < MIN_OTHER_GAMES or (self._rate(jobs, others) or 0) < 1:
            return ""
        # The groups can be single jobs, which show no variation.
        dispersion = max(map(self._estimate_dispersion, (groups, self._pair_successive_jobs(jobs, accusers))))
        if self._measure_difference([jobs, others]) < MIN_EVIDENCE * dispersion:
            return ""
        return self._format_figures(jobs, others, _format_other_nodes(accusers))

    def _measure_difference(self, groups: Sequence[Jobs]) -> float:
        """Return the log-likelihood ratio of a distribution for each group against one distribution for all."""
        pooled = [job for group in groups for job in group]
        return sum(map(self._compute_log_likelihood, groups)) - self._compute_log_likelihood(pooled)

    def _pair_successive_jobs(self, jobs: Jobs, accusers: Sequence[Player]) -> Sequence[Jobs]:
        """Pair the accusers' jobs that have the counts of `jobs`. Two models form a pair only if pairs are scarce."""
        pairs: list[tuple[SelfplaySample, SelfplaySample]] = []
        for witness in accusers:
            pairs += pairwise(job for job in witness.row.samples if self._rate(jobs, [job]) is not None)
        same_task_pairs = [(first, second) for first, second in pairs if first.task == second.task]
        return same_task_pairs if len(same_task_pairs) >= MIN_PAIRS else pairs

    def _estimate_dispersion(self, groups: Sequence[Jobs]) -> float:
        """Return how much more the jobs of each group vary than independent games would, at least 1.

        The games of a job can share an opening, and then count for less than their number.
        """
        freedom = sum(len(group) - 1 for group in groups)
        differences = sum(self._measure_difference([[job] for job in group]) for group in groups)
        return max(2 * differences / max(freedom, 1), 1)


class _Length(_GameProperty):
    def _rate(self, jobs: Jobs, others: Jobs) -> float | None:
        if not all(job.moves for job in (*jobs, *others)):
            return None
        return abs(math.log(_compute_mean_moves(jobs) / _compute_mean_moves(others), LENGTH_RATIO))

    def _compute_log_likelihood(self, jobs: Jobs) -> float:
        # Lengths are taken to be exponential, which overstates the variance of most games.
        return -_count_games(jobs) * math.log(_compute_mean_moves(jobs))

    def suffices_alone(self, jobs: Jobs, accused: Player, witness: Player) -> bool:
        return _compute_mean_moves(jobs) <= DEGENERATE_MOVES

    def _format_figures(self, jobs: Jobs, others: Jobs, nodes: str) -> str:
        own_moves, other_moves = _compute_mean_moves(jobs), _compute_mean_moves(others)
        return f"its games last {own_moves:.1f} moves, against {other_moves:.1f} on {nodes}"


class _Outcomes(_GameProperty):
    def _rate(self, jobs: Jobs, others: Jobs) -> float | None:
        if not jobs[0].outcomes or any(len(job.outcomes) != len(jobs[0].outcomes) for job in (*jobs, *others)):
            return None
        shares = zip(_compute_outcome_shares(jobs), _compute_outcome_shares(others), strict=True)
        shift = sum(abs(own_share - other_share) for own_share, other_share in shares) / 2
        is_same_device = any(other.device == jobs[0].device for other in others)
        return shift / (OUTCOME_SHIFT if is_same_device else OUTCOME_SHIFT_ACROSS_DEVICES)

    def _compute_log_likelihood(self, jobs: Jobs) -> float:
        return _count_games(jobs) * sum(share * math.log(share) for share in _compute_outcome_shares(jobs) if share)

    def suffices_alone(self, jobs: Jobs, accused: Player, witness: Player) -> bool:
        return False

    def _format_figures(self, jobs: Jobs, others: Jobs, nodes: str) -> str:
        own_shares, other_shares = _compute_outcome_shares(jobs), _compute_outcome_shares(others)
        seats = range(1, len(own_shares) - 1)
        wins = [f"are won by seat {seat}" for seat in seats] if len(seats) > 1 else ["have a winner"]
        outcomes = zip(["are cut off", "are drawn", *wins], own_shares, other_shares, strict=True)
        name, own_share, other_share = max(outcomes, key=lambda outcome: outcome[1] - outcome[2])
        return f"{own_share:.0%} of its games {name}, against {other_share:.0%} on {nodes}"


class _Speed(Criterion):
    """Only a fast node deviates. The witnesses count with their fastest jobs."""

    #: In a small fleet, two fast nodes are more likely to be good machines than to be broken in the same way.
    accusers_per_defender = 9
    varies_by_job = False

    def resembles(self, latest_job: SelfplaySample, witness: Player) -> bool | None:
        others = witness.list_jobs_with_comparable_speed(latest_job)
        if not others:
            return None
        speed = _compute_speed(latest_job)
        return any(speed < _compute_gross_ratio(latest_job, other) * _compute_speed(other) for other in others)

    def rate_job(self, job: SelfplaySample, accused: Player, witness: Player) -> float | None:
        others = witness.list_jobs_with_comparable_speed(job)
        # A node's first jobs fill its caches.
        if not others or others[-1].granted_at_ms < witness.row.first_at_ms:
            return None
        other_speed = _estimate_best_speed(others, accused.list_jobs_with_comparable_speed(job))
        if other_speed is None:
            return None
        gross_ratio = max(_compute_gross_ratio(job, other) for other in others)
        return math.log(_compute_speed(job) / other_speed, gross_ratio)

    def suffices_alone(self, jobs: Jobs, accused: Player, witness: Player) -> bool:
        # If the slow node has joined later, it may be the broken one, such as a GPU node that computes on its CPU.
        has_played_earlier = witness.row.first_at_ms < accused.row.first_at_ms
        return has_played_earlier and _compute_speed_ratio(jobs, [witness]) >= LONE_SPEED_RATIO

    def describe_deviation(self, jobs: Jobs, accusers: Sequence[Player]) -> str:
        ratio, nodes = _compute_speed_ratio(jobs, accusers), _format_other_nodes(accusers)
        game_s = 1 / median(map(_compute_speed, jobs))
        return (
            f"it plays {ratio:.0f} times as fast as {nodes} with the same kind of device: "
            f"{game_s:.3g} s per game, against {game_s * ratio:.3g} s"
        )


CRITERIA = (_Length(), _Speed(), _Outcomes())


def _compute_speed(job: SelfplaySample) -> float:
    """Return the games per second."""
    return 1_000 * job.games / job.run_ms


def _compute_speed_ratio(jobs: Jobs, accusers: Sequence[Player]) -> float:
    other_speeds = [
        max(_compute_speed(other) for job in jobs for other in witness.list_jobs_with_comparable_speed(job))
        for witness in accusers
    ]
    return median(map(_compute_speed, jobs)) / median(other_speeds)


def _estimate_best_speed(jobs: Jobs, accused_jobs: Jobs) -> float | None:
    """Return the games per second that a witness reaches without start-up, or None if its jobs do not show that."""
    speed = max(map(_compute_speed, jobs))
    small_job = min(jobs, key=lambda job: (job.games, job.run_ms))
    large_job = max(jobs, key=lambda job: (job.games, -job.run_ms))
    size_ratio = large_job.games / small_job.games
    if size_ratio < 2:
        # The start-up on this kind of device is at most as long as the shortest job there.
        return speed if large_job.run_ms >= 2 * min(job.run_ms for job in accused_jobs) else None
    if large_job.run_ms < min(0.75 * size_ratio, 2) * small_job.run_ms:
        return None  # These jobs are mostly start-up.
    return max(speed, 1_000 * (large_job.games - small_job.games) / (large_job.run_ms - small_job.run_ms))


def _compute_gross_ratio(job: SelfplaySample, other: SelfplaySample) -> float:
    """A program may use all cores of its node, or those of its slot."""
    core_ratio = job.cores / other.cores
    advantage = max(core_ratio, core_ratio * other.slots / job.slots, other.sharers / job.sharers)
    return max(SPEED_RATIO, ADVANTAGE_FACTOR * advantage)


def _count_games(jobs: Jobs) -> int:
    return sum(job.games for job in jobs)


def _compute_mean_moves(jobs: Jobs) -> float:
    return sum(job.moves for job in jobs) / _count_games(jobs)


def _compute_outcome_shares(jobs: Jobs) -> list[float]:
    counts = [sum(column) for column in zip(*(job.outcomes for job in jobs), strict=True)]
    return [count / sum(counts) for count in counts]


def _format_other_nodes(accusers: Sequence[Player]) -> str:
    return format_count(len(accusers), "other node")
