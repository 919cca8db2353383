"""Excludes a node from a config if its self-play games deviate grossly from those of other nodes.

Every other node that has played the same model has one vote, however many games it has played. `game_criteria` has the
measures. docs/reference/diagnostics.md describes the effects of an exclusion.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from itertools import takewhile
from operator import attrgetter

from ringrift_cluster.controllers.health.game_criteria import CRITERIA, Criterion, Jobs, Player
from statemachine.commands import Command
from statemachine.commands.matches import VoidMatch
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay
from statemachine.evaluation.reviews import TwoPlayerTest, get_test_name
from statemachine.feature_levels import DEVIATING_GAMES
from statemachine.schema.selfplay_nodes import NodeStanding, SelfplaySample, SelfplaySamples, selfplay_node_key
from statemachine.state import State
from statemachine.work.excluded_nodes import describe_void_reason, find_excluded_nodes, is_node_in_service

#: Only the nodes that have finished a job of a config most recently are compared, so the cost of a run is bounded.
MAX_COMPARED_NODES = 16
#: A config is examined for this long after each of its results.
RECENT_MS = 60_000
#: A node must deviate in this many consecutive jobs, with this many games.
MIN_JOBS, MIN_GAMES = 3, 32
#: A broken node is usually fast, so its jobs grow until one of them fills a training window. Fewer jobs prove its speed
#: if they have this multiple of the games of the largest job of the other nodes.
OVERSIZE_FACTOR = 5
#: A job up to this severity shows that its node still worked.
NORMAL_SEVERITY = 0.5


def exclude_deviating_nodes(state: State) -> list[Command]:
    """Exclude a node from a config if its self-play games deviate grossly from those of other nodes."""
    if not state.cluster.supports(DEVIATING_GAMES):
        return []
    rows_by_config: dict[str, list[SelfplaySamples]] = defaultdict(list)
    for row in state.selfplay_samples.values():
        rows_by_config[row.config].append(row)
    commands: list[Command] = []
    for rows in rows_by_config.values():
        panel = sorted(rows, key=attrgetter("at_ms", "node"), reverse=True)[:MAX_COMPARED_NODES]
        # One exclusion per run is the limit, because the votes of that node no longer count afterwards.
        if state.now_ms < panel[0].at_ms + RECENT_MS and (command := next(_iter_exclusions(state, panel), None)):
            commands.append(command)
    return commands


def void_games_of_excluded_nodes(state: State, test: TwoPlayerTest) -> list[Command]:
    """Void a running test's games on the nodes that are excluded from its config. Call this before any verdict."""
    excluded_nodes = find_excluded_nodes(state, test.spec.config)
    matches = state.index.test_matches.get(get_test_name(test), {}).values() if excluded_nodes else ()
    return [
        VoidMatch(match.match, describe_void_reason(excluded_nodes[match.peer]))
        for match in matches
        if match.peer in excluded_nodes and not match.voided
    ]


def _iter_exclusions(state: State, panel: Sequence[SelfplaySamples]) -> Iterator[ExcludeFromSelfplay]:
    players = [Player.from_row(row) for row in panel]
    # A node that is excluded for its games of a related branch has no vote, but its games can still leave training.
    excluded_nodes = find_excluded_nodes(state, panel[0].config)
    voters = [player for player in players if player.row.node not in excluded_nodes]
    for criterion in CRITERIA:
        for accused in players:
            verdict = state.selfplay_verdicts.get(selfplay_node_key(accused.row.config, accused.row.node))
            if verdict is not None and verdict.standing is NodeStanding.TRUSTED:
                continue
            if command := _judge_node(state, criterion, accused, [other for other in voters if other is not accused]):
                yield command


def _judge_node(
    state: State, criterion: Criterion, accused: Player, witnesses: Sequence[Player]
) -> ExcludeFromSelfplay | None:
    """Return the exclusion of a node if the other nodes' votes and the number of games support it."""
    row = accused.row
    differing_witnesses: list[Player] = []
    defender_count = 0
    for witness in witnesses:
        is_alike = criterion.resembles(row.samples[-1], witness)
        if is_alike:
            defender_count += 1
            if defender_count * criterion.accusers_per_defender > len(witnesses) - defender_count:
                return None
        elif is_alike is not None:
            differing_witnesses.append(witness)
    accusers: list[Player] = []
    deviating_jobs: dict[int, SelfplaySample] = {}
    oversized_games = math.inf if criterion.varies_by_job else _count_games_of_oversized_job(witnesses)
    for witness in differing_witnesses:
        streak = [job for job, _ in takewhile(lambda pair: pair[1] >= 1, _rate_jobs(criterion, accused, witness))]
        if _is_enough(streak) or sum(job.games for job in streak) >= oversized_games:
            accusers.append(witness)
            deviating_jobs |= {id(job): job for job in streak}
    if not accusers or len(accusers) < criterion.accusers_per_defender * defender_count:
        return None
    if not _outnumber_excluded_nodes(state, row, accusers):
        return None
    jobs = list(deviating_jobs.values())
    if len(accusers) == 1 and not criterion.suffices_alone(jobs, accused, accusers[0]):
        return None
    reason = criterion.describe_deviation(jobs, accusers)
    if not reason:
        return None
    after_ms = min(_find_end_of_normal_games_ms(criterion, accused, witness) for witness in _prefer_earliest(accusers))
    return ExcludeFromSelfplay(row.config, row.node, reason, after_ms)


def _count_games_of_oversized_job(witnesses: Sequence[Player]) -> int:
    largest_size = max((job.games for witness in witnesses for job in witness.row.samples), default=0)
    return max(OVERSIZE_FACTOR * largest_size, MIN_GAMES)


def _outnumber_excluded_nodes(state: State, accused: SelfplaySamples, accusers: Sequence[Player]) -> bool:
    """Return whether the accusers that still play outnumber the excluded nodes, so that half of the fleet remains.

    A change that reaches the nodes one by one, such as a faster library, would otherwise exclude each of them in turn.
    """
    excluded_nodes = find_excluded_nodes(state, accused.config).keys() - {accused.node}
    playing_count = sum(is_node_in_service(state, witness.row.node) for witness in accusers)
    return playing_count > sum(is_node_in_service(state, node) for node in excluded_nodes)


def _prefer_earliest(accusers: Sequence[Player]) -> Sequence[Player]:
    """Return the two nodes that have played longest. A node that has just joined knows none of the earlier models."""
    return sorted(accusers, key=lambda witness: witness.row.first_at_ms)[:2]


def _rate_jobs(criterion: Criterion, accused: Player, witness: Player) -> Iterator[tuple[SelfplaySample, float]]:
    """Yield the node's jobs that can be compared with those of a witness, newest first, each with its severity."""
    for job in reversed(accused.row.samples):
        if job.task in witness.jobs_by_task and (severity := criterion.rate_job(job, accused, witness)) is not None:
            yield job, severity


def _find_end_of_normal_games_ms(criterion: Criterion, accused: Player, witness: Player) -> int:
    """Return when the node last played like a witness, or 0. That needs as much evidence as an exclusion."""
    normal_jobs: list[SelfplaySample] = []
    rated_jobs = list(_rate_jobs(criterion, accused, witness))
    for job, severity in rated_jobs:
        normal_jobs = [*normal_jobs, job] if severity <= NORMAL_SEVERITY else []
        if _is_enough(normal_jobs):
            last_job = normal_jobs[0]
            # On a node with several slots, jobs that started after the defect can overtake the last normal job.
            deviating_ends_ms = (other.finished_at_ms for other, rating in rated_jobs if rating >= 1)
            limits_ms = [end_ms - 1 for end_ms in deviating_ends_ms if end_ms > last_job.granted_at_ms]
            return min([last_job.finished_at_ms, *limits_ms])
    return 0


def _is_enough(jobs: Jobs) -> bool:
    return len(jobs) >= MIN_JOBS and sum(job.games for job in jobs) >= MIN_GAMES
