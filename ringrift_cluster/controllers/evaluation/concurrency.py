"""Decides how many evaluation jobs of a test or tournament are queued at once, and how many games each job plays.

The games that are in flight when an SPRT decides are wasted, so they are limited to a fraction of the test's length.
Within that limit, jobs are made short enough to fill the cluster. Only a few jobs are pending at any time, so the
scheduler's fair shares decide how many run, and a long test does not delay the tests that are started after it.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from executors.engines import version_players
from ringrift_cluster.controllers.evaluation.pairings import count_unfinished_game_groups, games_per_group
from ringrift_cluster.scheduler.node_cache import get_node_cache
from statemachine.accounting import speeds
from statemachine.evaluation.samples import ScoreSample
from statemachine.evaluation.sprt import Sprt
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State

#: The games of an SPRT that may be in flight, as a percentage of the test's length.
IN_FLIGHT_PERCENT = 15
#: The expected length of an SPRT counts up to this number of games. Beyond it, only games already played count.
MAX_EXPECTED_GAMES = 10_000
#: The jobs of matches with a fixed length are sized so that each slot runs about this many. Few slots are then idle
#: while the last jobs finish.
JOBS_PER_SLOT = 4
#: Jobs are not shortened unless more than this many jobs of full length may be in flight.
MIN_FULL_JOBS = 4
#: Jobs are not shortened below this duration, because starting a job takes time.
MIN_JOB_MS = 120_000
#: The speed that is assumed until an evaluation of the config has finished: 30 seconds per game.
ASSUMED_GAMES_PER_HOUR = 120
#: A test may have `MIN_PENDING` pending jobs, or one for every `RUNNING_PER_PENDING` running jobs if that is more.
MIN_PENDING, RUNNING_PER_PENDING = 32, 8


def count_games_in_full_size_job(config: GameConfig) -> int:
    """Return the number of games in an evaluation job that has not been shortened."""
    return config.gate.groups_per_job * games_per_group(config)


def compute_sprt_max_games_in_flight(test: Sprt, sample: ScoreSample) -> int:
    """Return how many games of an SPRT may be queued or running."""
    played_games = sample.count * sample.group_games
    expected_games = min(played_games + test.estimate_remaining_games(sample), MAX_EXPECTED_GAMES)
    return max(played_games, expected_games) * IN_FLIGHT_PERCENT // 100


def choose_game_groups_per_job(state: State, key: str, player: str, config: GameConfig, games_in_flight: int) -> int:
    """Return the number of game groups per job with which `games_in_flight` games fill the cluster.

    `player` is one of the match's players. A GPU job is never shortened, because it plays its games in batches
    and would take almost as long with fewer.
    """
    if version_players.extract_version_digest_prefix(player):
        return version_players.GROUPS
    gate = config.gate
    needs = state.resource_needs(gate.stage)
    if (
        needs.gpus
        or "games" in gate.stage.params
        or games_in_flight <= MIN_FULL_JOBS * count_games_in_full_size_job(config)
    ):
        return gate.groups_per_job
    nodes = get_node_cache(state)
    nodes.refresh(state)
    slots = nodes.count_selfplay_job_capacity(state, needs)
    job_count = max(slots + slots // RUNNING_PER_PENDING, 1)
    group_games = games_per_group(config)
    groups_to_fill_cluster = games_in_flight // (job_count * group_games)
    min_games = _estimate_games_per_hour(state, key) * MIN_JOB_MS // speeds.HOUR_MS
    min_groups = max(math.ceil(min_games / group_games), 1)
    return min(max(groups_to_fill_cluster, min_groups), gate.groups_per_job)


def _estimate_games_per_hour(state: State, key: str) -> int:
    """Return the speed of a config's evaluation jobs on the type of device that most recently finished one."""
    records = [record for record in state.index.speeds.get(key, {}).values() if record.work_type == "evaluation"]
    if not records:
        return ASSUMED_GAMES_PER_HOUR
    latest_record = max(records, key=lambda record: (record.at_ms, record.device))
    return speeds.median_games_per_hour(latest_record)


def count_free_pending_job_slots(items: Sequence[Work]) -> int:
    """Return how many more pending jobs a test with these unfinished evaluations may have."""
    pending_count = sum(item.status is WorkStatus.PENDING for item in items)
    running_count = len(items) - pending_count
    max_pending = max(MIN_PENDING, running_count // RUNNING_PER_PENDING)
    return max_pending - pending_count


def count_jobs_addable_within_limit(
    config: GameConfig, items: Sequence[Work], games_in_flight: int, groups: int
) -> int:
    """Return how many jobs of `groups` groups can be added to `items` without exceeding `games_in_flight` games."""
    free_groups = games_in_flight // games_per_group(config) - count_unfinished_game_groups(items)
    return free_groups // groups
