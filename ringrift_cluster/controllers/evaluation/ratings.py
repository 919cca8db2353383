"""Queues the games from which the Elo ratings of champion models are computed.

Every champion plays the baselines. Current and former champions, including those of experiment branches, also play each
other in the most informative pairings. No decision depends on these games, so they run at self-play priority.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import (
    Pairing,
    games_per_group,
    head_to_head_score,
    next_evaluations,
    rated_player_name,
    rating_game_priority,
    waiting_evaluations,
)
from ringrift_cluster.controllers.work_items import (
    LOST_INPUT_REASON,
    has_lost_input,
    is_artifact_lost,
    models_in_use,
    next_item_name,
)
from statemachine import queries
from statemachine.commands import Command
from statemachine.commands.work import CancelWork
from statemachine.evaluation.elo import (
    IMPARTIAL_GAMES,
    most_informative_pair,
    promotion_match_results,
    without_promoting_games,
)
from statemachine.feature_levels import RATING_GAMES
from statemachine.models.registry import participant_model_digest
from statemachine.schema.branches import Branch
from statemachine.schema.matches import pair_key
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import total_games

#: Number of most recent champions that play rating games against each other.
MAX_CHAMPIONS = 24


def rate_champions(state: State) -> list[Command]:
    """Queue each champion's games against the baselines, then games for one pair of champions, up to the configured
    counts.
    """
    commands: list[Command] = []
    for key, config in state.configs().items():
        champion = queries.champion_digest(state, key)
        if not config.enabled or not champion:
            continue
        pending = waiting_evaluations(state, key) if models_in_use(state, key, is_artifact_lost) else ()
        stranded_items = (
            item for item in pending if item.work.startswith(f"rating-{key}-") and has_lost_input(state, item)
        )
        commands += [CancelWork(work=item.work, reason=LOST_INPUT_REASON) for item in stranded_items]
        baseline_items = (
            [] if is_artifact_lost(state, champion) else list(_queue_baseline_games(state, key, config, champion))
        )
        # The parent config schedules the games between its own champions and those of its experiment branches.
        commands += baseline_items or ([] if key in state.branches else _queue_champion_games(state, key, config))
    return commands


def _queue_baseline_games(state: State, key: str, config: GameConfig, champion: str) -> Iterator[Command]:
    player = rated_player_name(champion, config)
    for baseline in config.gate.baselines:
        _, games = head_to_head_score(state, key, player, baseline)
        name = next_item_name(state, f"rating-{key}-{champion[:12]}-{baseline}-{games}")
        if name is None:
            continue
        missing_games, max_groups = config.gate.baseline_games - games, 4 * config.gate.groups_per_job
        pairing = Pairing(
            key, player, baseline, missing_games, priority=rating_game_priority(config), groups=max_groups
        )
        yield from next_evaluations(state, pairing, [name])


def _queue_champion_games(state: State, key: str, config: GameConfig) -> list[Command]:
    """Queue the next rating games between two champions, or a champion and a baseline, one work item at a time."""
    unique = f"rating/{key}"
    if not state.cluster.supports(RATING_GAMES) or not config.gate.rating_games or unique in state.index.unique:
        return []
    pair = _next_player_pair(state, key, config)
    if pair is None:
        return []
    a, b = pair
    name = next_item_name(state, f"rating-{key}-{a[:12]}-{b[:12]}-{head_to_head_score(state, key, a, b)[1]}")
    if name is None:
        return []
    games = config.gate.groups_per_job * games_per_group(config)
    pairing = Pairing(key, a, b, games, priority=rating_game_priority(config))
    return [replace(item, unique=unique) for item in next_evaluations(state, pairing, [name])]


def _next_player_pair(state: State, key: str, config: GameConfig) -> tuple[str, str] | None:
    """Choose the next two players for rating games, in this order of preference:

    1. The champions of an experiment branch and its parent, until they have played enough games to be compared.

    2. A model and the champion that it replaced, until they have enough games other than those of the gating match.

    3. The pair whose games are most informative for all ratings, until the `rating_games` budget is spent.
    """
    config_keys = (key, *state.index.branches.get(key, ()))
    available = {digest for config_key in config_keys for digest in queries.available_models(state, config_key)}
    champions = [
        digest for digest in queries.champion_history(state, *config_keys)[:MAX_CHAMPIONS] if digest in available
    ][::-1]
    for branch in state.index.branches.get(key, {}).values():
        latest = _champions_to_compare(state, branch)
        if len(latest) == 2 and available.issuperset(latest):
            branch_player, parent_player = (rated_player_name(digest, config) for digest in latest)
            if head_to_head_score(state, key, branch_player, parent_player)[1] < IMPARTIAL_GAMES:
                return branch_player, parent_player
    players = [*config.gate.baselines, *(rated_player_name(digest, config) for digest in champions)]
    promoting = promotion_match_results(state, [state.models[digest] for digest in champions])
    recorded = (state.standings.get(pair_key(key, a, b)) for a, b in combinations(players, 2))
    standings = [standing for standing in recorded if standing is not None]
    unbiased = [without_promoting_games(standing, promoting) for standing in standings]
    for standing, unbiased_standing in zip(standings, unbiased, strict=True):
        if unbiased_standing is standing and (games := promoting.get(pair_key(key, standing.a, standing.b))):
            return games.a, games.b
    if len(champions) < 2 or sum(
        total_games(standing.tally) for standing in unbiased
    ) >= config.gate.rating_games * len(champions):
        return None
    a, b = most_informative_pair(unbiased, players, config.gate.groups_per_job * games_per_group(config))
    return (a, b) if participant_model_digest(a) else (b, a)


def _champions_to_compare(state: State, branch: Branch) -> list[str]:
    """Return a branch's latest champion and its parent's champion at that time, omitting any that does not exist."""
    until_ms = branch.finished_at_ms or state.now_ms
    histories = (queries.champion_history(state, key) for key in (branch.branch, branch.spec.parent))
    latest = (
        next((champion for champion in history if state.models[champion].promoted_at_ms <= until_ms), "")
        for history in histories
    )
    return [digest for digest in latest if digest]
