"""Elo ratings, computed on demand from the recorded match results.

The replicated state holds only integers. Every node computes the same ratings, because it reads the same totals in the
same order. `pair_results` and `ladder` decide how much each game counts, and `strength_fit` finds the ratings.

Pinned baselines have fixed ratings. Standard errors come from the inverse Fisher information. They are relative to the
pinned baselines or, for players that no games connect to a pinned baseline, to the mean rating of those players.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.evaluation.chunked_sort import sort_in_chunks
from statemachine.evaluation.equal_time import is_equal_time_pairing, is_equal_time_test
from statemachine.evaluation.joint_ratings import JointEloRatings
from statemachine.evaluation.ladder import Ladder, build_ladders
from statemachine.evaluation.pair_results import PairResult, RatedGames, build_pair_result, select_rated_games
from statemachine.evaluation.strength_fit import SCALE, fit_strengths
from statemachine.models.registry import find_gauntlet_that_promoted_model, participant_model_digest
from statemachine.query_results import Ranking
from statemachine.schema.artifacts import HEURISTIC
from statemachine.schema.matches import PairStanding, pair_key
from statemachine.schema.models import Model
from statemachine.state import State
from statemachine.tallies import ConfigResults, wins_draws_losses
from statemachine.types import MatchResult, Tally

#: Mean rating of a set of players that no games connect to a pinned baseline.
UNANCHORED_ELO = 1500.0
PINNED: Mapping[str, float] = {"random": 400.0}


def get_config_match_results(state: State, config: str) -> ConfigResults:
    """Return the pairwise results and models of a config and its branches, cached until one of those rows changes."""
    index = state.index
    game = index.root_config(config)
    table = index.rated.get(game)
    if table is None:
        entries = (entry for key in _list_family(state, game) for entry in index.models.get(key, ()))
        table = index.rated[game] = _collect_results(state, game, (state.models[digest] for _, digest in entries))
    return table if config == game else replace(table, config=config)


def get_results_version(state: State, game: str) -> object:
    """Return an object that stays the same until the results of a config and its branches may have changed."""
    return state.index.result_versions.setdefault(game, object())


def count_result_rows(state: State, game: str) -> int:
    """Count the models and standings of a config and its branches."""
    model_count = sum(len(state.index.models.get(key, ())) for key in _list_family(state, game))
    return model_count + len(state.index.standings.get(game, ()))


def copy_result_rows(state: State, game: str) -> Callable[[], ConfigResults]:
    """Return a function that another thread calls once to get `get_config_match_results` for the present state.

    Copying whole dictionaries is many times faster than selecting their rows.
    """
    family = set(_list_family(state, game))
    frozen = State()
    frozen.models = state.models.copy()
    frozen.gauntlets = state.gauntlets.copy()
    frozen.index.standings = {game: state.index.standings.get(game, {}).copy()}
    for key, branch in state.index.branches.get(game, {}).items():
        frozen.index.updaters["branches"](key, None, branch)

    def collect_results() -> ConfigResults:
        results = _collect_results(frozen, game, (model for model in frozen.models.values() if model.config in family))
        # The fit needs this memory.
        for rows in (frozen.models, frozen.gauntlets, frozen.index.standings):
            rows.clear()
        return results

    return collect_results


def _list_family(state: State, game: str) -> tuple[str, ...]:
    return game, *state.index.branches.get(game, ())


def _collect_results(state: State, game: str, models: Iterable[Model]) -> ConfigResults:
    standings = state.index.standings.get(game, {})
    # Sort by key, because a snapshot need not preserve insertion order.
    rows = [standings[key] for key in sort_in_chunks(standings) if standings[key].tally]
    if game in state.index.growth_parents.values():
        rows = [row for row in rows if not is_equal_time_pairing(state, game, row.a, row.b)]
    by_digest = {model.digest: model for model in models}
    return ConfigResults(game, tuple(rows), by_digest, collect_promotion_match_results(state, by_digest.values()))


def collect_promotion_match_results(state: State, models: Iterable[Model]) -> dict[str, MatchResult]:
    """Return the results of the gauntlets that promoted these models for a gain, keyed by player pair."""
    results = {}
    for model in models:
        gauntlet = find_gauntlet_that_promoted_model(state, model)
        # A test that demands no gain passes nearly every model, so its games are not biased.
        if gauntlet is not None and gauntlet.spec.elo1 > 0 and not is_equal_time_test(state, gauntlet):
            opponent = gauntlet.spec.opponent
            _, _, harness = opponent.partition("@")
            candidate = f"{model.digest}@{harness}"
            key = pair_key(state.index.root_config(model.config), candidate, opponent)
            results[key] = MatchResult(candidate, opponent, gauntlet.tally, gauntlet.histogram)
    return results


def compute_rankings(table: ConfigResults, pinned: Mapping[str, float] = PINNED) -> list[Ranking]:
    """Rate the players of one config, strongest first. If the table names no config, include branch models too."""
    rankings, _ = fit_all_players(table, pinned)
    models = table.models
    return [row for row in rankings if row.model not in models or table.config in ("", models[row.model].config)]


def fit_all_players(
    table: ConfigResults, pinned: Mapping[str, float] = PINNED
) -> tuple[list[Ranking], JointEloRatings]:
    """Rate the players of a config and its branches, strongest first."""

    def iter_rated_games() -> Iterator[RatedGames]:
        return (select_rated_games(standing, table.promoting) for standing in table.standings)

    names = sort_in_chunks({name for standing in table.standings for name in (standing.a, standing.b)})
    joint = JointEloRatings(names)
    ladders = build_ladders_of_players(table, iter_rated_games(), names)
    fitted_ladders = []
    while ladders:
        pinned_elos = {k: pinned[names[k]] for k in ladders[-1].guesses if names[k] in pinned}
        # The games of each ladder are freed before the rankings are allocated.
        fitted_ladders.append((pinned_elos, list(_rate_players_of_ladder(ladders.pop(), pinned_elos, joint))))
    totals = _sum_player_results(games.standing for games in iter_rated_games())
    rows = []
    for pinned_elos, players in fitted_ladders:
        for k, elo, variance in players:
            wins, losses, draws = totals[names[k]]
            digest = _parse_model_digest(names[k])
            model = table.models.get(digest)
            rows.append(
                Ranking(
                    participant=names[k],
                    elo=elo,
                    stderr=SCALE * math.sqrt(max(variance, 0.0)),
                    games=wins + losses + draws,
                    wins=wins,
                    losses=losses,
                    draws=draws,
                    anchored=bool(pinned_elos),
                    model=model.digest if model else digest,
                    generation=model.generation if model else -1,
                    status=str(model.status) if model else "baseline",
                )
            )
    return sort_in_chunks(rows, key=lambda row: (-row.elo, row.participant)), joint


def build_ladders_of_players(
    table: ConfigResults, rated_games: Iterable[RatedGames], names: Sequence[str]
) -> list[Ladder]:
    """Return the weighted games of some of a table's players, who are numbered by their positions in `names`."""
    indices = {name: k for k, name in enumerate(names)}
    results = list(_iter_pair_results(rated_games, indices))
    # A model's name has the search settings after an @.
    baselines = {k for name, k in indices.items() if "@" not in name}
    relatives = _list_relatives(table.models, indices)
    return build_ladders(results, baselines, relatives, counts_all_pairs=table.counts_all_pairs)


def _iter_pair_results(rated_games: Iterable[RatedGames], indices: Mapping[str, int]) -> Iterator[PairResult]:
    """Short matches often have equal scores. Their results share one list of games, which saves memory."""
    results_by_tally: dict[tuple[Tally, ...], PairResult] = {}
    for games in rated_games:
        standing = games.standing
        i, j = indices[standing.a], indices[standing.b]
        if games.promotion is not None:
            yield build_pair_result(games, i, j)
        elif (equal_result := results_by_tally.get(standing.tally)) is not None:
            yield replace(equal_result, i=i, j=j)
        else:
            yield results_by_tally.setdefault(standing.tally, build_pair_result(games, i, j))


def _list_relatives(models: Mapping[str, Model], indices: Mapping[str, int]) -> list[tuple[int, int]]:
    """Pair each model's player with its nearest rated ancestor, and with that model's player of other search settings.

    The pairs of equal settings come first. The others continue the scale of the ratings after `gate.harness` changes.
    """
    players_by_model: dict[str, dict[str, int]] = {}
    known_settings: dict[str, str] = {}  # Thousands of players share one string.
    for name, k in indices.items():
        digest, _, settings = name.partition("@")
        if digest in models:
            players_by_model.setdefault(models[digest].digest, {})[known_settings.setdefault(settings, settings)] = k
    same_settings = []
    other_settings = []
    for digest in sort_in_chunks(players_by_model, key=lambda digest: models[digest].seq):
        players = players_by_model[digest]
        ancestor_players = players_by_model.get(_find_nearest_ancestor(models, digest, players_by_model), {})
        for settings, k in players.items():
            if settings in ancestor_players:
                same_settings.append((k, ancestor_players[settings]))
            for relatives in (players, ancestor_players):
                other_settings += [(k, relative) for key, relative in relatives.items() if key != settings]
    return same_settings + other_settings


def _find_nearest_ancestor(models: Mapping[str, Model], digest: str, candidates: Collection[str]) -> str:
    model = models[digest]
    while (parent := models.get(model.parent)) and parent.seq < model.seq:
        if parent.digest in candidates:
            return parent.digest
        model = parent
    return ""


def _rate_players_of_ladder(
    ladder: Ladder, pinned_elos: Mapping[int, float], joint: JointEloRatings
) -> Iterator[tuple[int, float, float]]:
    """Yield each player's number, Elo rating, and variance in log strength. Add the ladder to `joint`."""
    if pinned_elos:
        fit = fit_strengths(ladder.comparisons, {k: elo / SCALE for k, elo in pinned_elos.items()}, ladder.guesses)
        variances = fit.compute_variances()
        joint.add_ladder(fit, variances, is_anchored=True)
        shift = 0.0
    else:
        # Only rating differences are determined, so fix one player and then shift the set to its target mean.
        fit = fit_strengths(ladder.comparisons, {min(ladder.guesses): 0.0}, ladder.guesses)
        joint.add_ladder(fit, fit.compute_variances(), is_anchored=False)
        variances = fit.compute_variances_about_mean()
        shift = UNANCHORED_ELO - SCALE * sum(fit.strengths.values()) / len(fit.strengths)
    for k, strength in fit.strengths.items():
        yield k, pinned_elos.get(k, SCALE * strength + shift), variances.get(k, 0.0)


def compute_ratings_relative_to(table: ConfigResults, player: str) -> dict[str, Ranking]:
    """Rate every player that games connect to one player, including those of branches, with that player at 0.

    The errors are those of the differences. An ordinary rating also includes the errors of all earlier generations.
    """
    rankings = compute_rankings(replace(table, config=""), {player: 0.0})
    return {ranking.participant: ranking for ranking in rankings if ranking.anchored}


def describe_if_target_elo_reached(state: State, key: str) -> str:
    """Explain why a config needs no more self-play; return "" while its champion is unrated or below the target."""
    config, champion = state.config(key), state.index.champions.get(key, "")
    if config is None or not config.target_elo or not champion:
        return ""
    elo = get_recorded_champion_rating(state, key)
    if elo is None or elo < config.target_elo:
        return ""
    return f"its champion's Elo rating of {elo} has reached `target_elo` ({config.target_elo})"


def get_recorded_champion_rating(state: State, key: str) -> int | None:
    """Return the champion's rating as the leader last recorded it."""
    totals = state.totals.get(key)
    if totals is None or totals.champion_elo is UNSET:
        return None
    return totals.champion_elo


def expected_score(elo: float, part: float = 0.5) -> float:
    """Return the expected score of a side that is `elo` points stronger and has the fraction `part` of the seats."""
    odds = 10 ** (elo / 400) * part
    return odds / (odds + 1 - part)


def _sum_player_results(standings: Iterable[PairStanding]) -> dict[str, tuple[int, int, int]]:
    """Return the wins, losses and draws of each player."""
    totals: dict[str, tuple[int, int, int]] = {}
    for standing in standings:
        won, drawn, lost = wins_draws_losses(standing.tally)
        for name, wins, losses in ((standing.a, won, lost), (standing.b, lost, won)):
            total_wins, total_losses, total_draws = totals.get(name, (0, 0, 0))
            totals[name] = (total_wins + wins, total_losses + losses, total_draws + drawn)
    return totals


def _parse_model_digest(participant: str) -> str:
    """Return the digest of a participant's model, or "" for a baseline or for heuristic weights."""
    return "" if participant.endswith(f"@{HEURISTIC}") else participant_model_digest(participant)


def select_most_reliable_rankings(ranks: Iterable[Ranking]) -> list[Ranking]:
    """Return one ranking per model, preferring anchored rankings and then the ranking with the most games.

    A model that plays with a different engine is a separate participant, whose rating may not be comparable to others.
    """
    preferred_last = sort_in_chunks(ranks, key=lambda ranking: (ranking.anchored, ranking.games))
    by_model = {ranking.model or _parse_model_digest(ranking.participant): ranking for ranking in preferred_last}
    return [ranking for digest, ranking in by_model.items() if digest]
