"""Queues the games from which the Elo ratings of champion models are computed.

Every champion plays the baselines, unless the result is certain. Current and former champions, including those of
experiment branches, also play each other in the most informative pairings. These games run at self-play priority.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import combinations, product

from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import (
    Pairing,
    build_check_items,
    games_per_group,
    get_head_to_head_score,
    get_rating_game_priority,
    iter_pending_evaluations,
    rated_player_name,
)
from ringrift_cluster.controllers.evaluation.rating_pairs import choose_most_informative_pair
from ringrift_cluster.controllers.work_items import (
    ItemSeries,
    cancel_item_with_lost_input,
    choose_next_item_name,
    filter_models_read_by_unfinished_work,
    has_lost_input,
    is_available,
)
from ringrift_cluster.scheduler.match_budget import may_start_rating_games
from statemachine import generated_ids, queries
from statemachine.commands import Command
from statemachine.commands.origins import Purpose
from statemachine.conditions import Condition
from statemachine.evaluation.elo import collect_promotion_match_results
from statemachine.evaluation.pair_results import select_rated_games
from statemachine.origins import has_purpose
from statemachine.schema.matches import PairStanding, pair_key
from statemachine.schema.work import Work
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.tallies import total_games, wins_draws_losses
from statemachine.types import MatchResult

#: Number of most recent champions that play rating games against each other.
MAX_CHAMPIONS = 24
#: A baseline plays further rating games only if neither side has scored this much in one of its pairings.
CONTESTED_SCORE = 0.85
#: The result against a baseline is certain if one side has scored this much in at least this many games.
CERTAIN_SCORE = 0.95
MIN_GAMES_OF_CERTAIN_RESULT = 40
#: Training catches up with a strong baseline, so only this many champions skip it after a certain loss.
MAX_CHAMPIONS_AFTER_LOSS = 3


def queue_missing_rating_games(state: State) -> list[Command]:
    """Queue the missing rating games of each config: first against the baselines, then for one pair of champions."""
    commands: list[Command] = []
    for key, config in state.configs().items():
        champion = queries.champion_digest(state, key)
        if not config.enabled or not champion:
            continue
        commands += _cancel_rating_games_with_lost_inputs(state, key)
        if not may_start_rating_games(state, key, config):
            continue
        baseline_items: list[Command] = []
        if is_available(state, champion):
            baseline_items = list(_queue_baseline_games(state, key, config, champion))
        commands += baseline_items
        # The parent config schedules the games between its own champions and those of its experiment branches.
        if not baseline_items and key not in state.branches:
            commands += _queue_rating_games_for_next_pair(state, key, config)
    return commands


def has_unplayed_baseline_games(state: State, key: str, config: GameConfig) -> bool:
    """Return whether games of the champion against a baseline are queued, running or about to be queued."""
    champion = queries.champion_digest(state, key)
    if not champion or not is_available(state, champion):
        return False
    open_items = list(iter_pending_evaluations(state, key))
    open_items += (state.work[state.jobs[job].work] for jobs in state.index.live_jobs.values() for job in jobs)
    if any(_rates_champion_against_baseline(item, key, config, champion) for item in open_items):
        return True
    return any(_queue_baseline_games(state, key, config, champion))


def _rates_champion_against_baseline(item: Work, key: str, config: GameConfig, champion: str) -> bool:
    params = item.spec.params
    has_players = (
        params.get("participant_a") == rated_player_name(champion, config)
        and params.get("participant_b") in config.gate.baselines
    )
    return has_players and item.spec.config == key and has_purpose(item, Purpose.RATING)


def _cancel_rating_games_with_lost_inputs(state: State, key: str) -> list[Command]:
    if not filter_models_read_by_unfinished_work(state, key, lambda state, digest: not is_available(state, digest)):
        return []
    return [
        cancel_item_with_lost_input(item)
        for item in iter_pending_evaluations(state, key)
        if has_purpose(item, Purpose.RATING) and has_lost_input(state, item)
    ]


def _queue_baseline_games(state: State, key: str, config: GameConfig, champion: str) -> Iterator[Command]:
    player = rated_player_name(champion, config)
    for baseline in config.gate.baselines:
        _, games = get_head_to_head_score(state, key, player, baseline)
        name = choose_next_item_name(state, ItemSeries(generated_ids.build_rating_stem(key, champion, baseline, games)))
        if isinstance(name, Condition):
            continue
        missing_games = config.gate.baseline_games - games
        # The baseline check compares a candidate with the champion's score against the first baseline.
        is_score_needed = baseline == config.gate.baselines[0] and not games
        if missing_games <= 0 or (not is_score_needed and _is_result_certain(state, key, config, baseline)):
            continue
        max_groups = 4 * config.gate.groups_per_job
        pairing = Pairing(
            key, player, baseline, missing_games, priority=get_rating_game_priority(config), groups=max_groups
        )
        yield from build_check_items(state, pairing, Purpose.RATING, [name])


def _queue_rating_games_for_next_pair(state: State, key: str, config: GameConfig) -> list[Command]:
    """Queue the next rating games between two champions, or a champion and a baseline, one work item at a time."""
    unique = generated_ids.build_unique_name(generated_ids.RATING, key)
    if not config.gate.rating_games or unique in state.index.unique:
        return []
    pair = _choose_next_player_pair(state, key, config)
    if pair is None:
        return []
    a, b = pair
    _, played_games = get_head_to_head_score(state, key, a, b)
    name = choose_next_item_name(state, ItemSeries(generated_ids.build_rating_stem(key, a, b[:12], played_games)))
    if isinstance(name, Condition):
        return []
    games = config.gate.groups_per_job * games_per_group(config)
    pairing = Pairing(key, a, b, games, priority=get_rating_game_priority(config))
    return [replace(item, unique=unique) for item in build_check_items(state, pairing, Purpose.RATING, [name])]


def _choose_next_player_pair(state: State, key: str, config: GameConfig) -> tuple[str, str] | None:
    """Choose the pair whose games are most informative for all ratings, until the `rating_games` budget is spent."""
    # The network of a growth attempt is rated only after the switch, which moves it to the parent config.
    branch_keys = [name for name in state.index.branches.get(key, ()) if name not in state.index.growth_parents]
    config_keys = (key, *branch_keys)

    def is_available(digest: str) -> bool:
        return queries.is_model_available(state, digest) and state.models[digest].config in config_keys

    recent_champions = queries.champion_history(state, *config_keys, limit=2 * MAX_CHAMPIONS)
    contenders = [
        rated_player_name(digest, config) for digest in recent_champions[:MAX_CHAMPIONS] if is_available(digest)
    ]
    promotion_results = collect_promotion_match_results(state, [state.models[digest] for digest in recent_champions])
    if len(contenders) < 2 or _has_spent_rating_games(state, key, config, contenders, promotion_results):
        return None
    champions = [rated_player_name(digest, config) for digest in reversed(recent_champions)]
    standings = _list_standings(state, key, combinations(champions, 2))
    baselines = []
    for baseline in config.gate.baselines:
        baseline_standings = _list_standings(state, key, product([baseline], champions))
        # Upsets would make a distant baseline look like a useful opponent.
        if any(_is_contested(standing) for standing in baseline_standings):
            baselines.append(baseline)
            standings += baseline_standings
    rated_games = [select_rated_games(standing, promotion_results) for standing in standings]
    games_per_job = config.gate.groups_per_job * games_per_group(config)
    return choose_most_informative_pair(rated_games, baselines, champions, contenders, games_per_job)


def _has_spent_rating_games(
    state: State, key: str, config: GameConfig, champions: Sequence[str], promotion_results: Mapping[str, MatchResult]
) -> bool:
    """Return whether champions have played `rating_games` each, besides their promotions and `baseline_games`."""
    played_games = 0
    for standing in _list_standings(state, key, combinations(champions, 2)):
        played_games += select_rated_games(standing, promotion_results).count_impartial_games()
    for standing in _list_standings(state, key, product(config.gate.baselines, champions)):
        played_games += max(total_games(standing.tally) - config.gate.baseline_games, 0)
    return played_games >= config.gate.rating_games * len(champions)


def _list_standings(state: State, key: str, pairs: Iterable[tuple[str, str]]) -> list[PairStanding]:
    standings = (state.standings.get(pair_key(key, a, b)) for a, b in pairs)
    return [standing for standing in standings if standing is not None and standing.tally]


def _is_contested(standing: PairStanding) -> bool:
    won, drawn, lost = wins_draws_losses(standing.tally)
    return max(won, lost) + drawn / 2 < CONTESTED_SCORE * (won + drawn + lost)


def _is_result_certain(state: State, key: str, config: GameConfig, baseline: str) -> bool:
    """Return whether the latest champions that played a baseline have won or lost nearly all of those games."""
    total_half_points = total_game_count = 0
    for age, digest in enumerate(queries.champion_history(state, key, limit=MAX_CHAMPIONS)):
        half_points, games = get_head_to_head_score(state, key, rated_player_name(digest, config), baseline)
        total_half_points += half_points
        total_game_count += games
        if total_game_count >= MIN_GAMES_OF_CERTAIN_RESULT:
            score = total_half_points / (2 * total_game_count)
            return score >= CERTAIN_SCORE or (1 - score >= CERTAIN_SCORE and age <= MAX_CHAMPIONS_AFTER_LOSS)
    return False
