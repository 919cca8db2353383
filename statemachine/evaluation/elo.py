"""Elo ratings, computed on demand from the recorded match results.

The replicated state holds only integers. Every node computes the same ratings, because it reads the same totals in the
same order.

In a game between two teams with seat counts s_a and s_b and strengths g_a and g_b, team a wins with probability
s_a g_a / (s_a g_a + s_b g_b). This is the Bradley-Terry model for one seat each, and the Plackett-Luce probability of
first place for more seats. A draw counts as half a win for each side. Two virtual draws are added for each pair that
has played, so that a perfect score gives a finite rating.

Pinned baselines have fixed ratings. All other ratings are maximum-likelihood estimates, found with Newton's method on
the concave log-likelihood. Standard errors come from the inverse Fisher information. They are relative to the pinned
baselines or, for players that no games connect to a pinned baseline, to the mean rating of those players.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from heapq import heapify, heappop, heappush
from itertools import combinations

from msgspec import UNSET, Struct
from msgspec.structs import replace

from statemachine.evaluation.equal_time import is_equal_time_pairing, is_equal_time_test
from statemachine.feature_levels import RECORDED_RATINGS
from statemachine.models.registry import find_gauntlet_that_promoted_model, participant_model_digest
from statemachine.query_results import Ranking
from statemachine.schema.artifacts import HEURISTIC
from statemachine.schema.matches import PairStanding, pair_key
from statemachine.schema.models import Model, ModelStatus
from statemachine.state import State
from statemachine.tallies import ConfigResults, add_match_to_standing, total_games, wins_draws_losses
from statemachine.types import MatchResult

#: Elo points per unit of log strength (natural logarithm).
SCALE = 400 / math.log(10)
#: Mean rating of a set of players that no games connect to a pinned baseline.
UNANCHORED_ELO = 1500.0
PINNED: Mapping[str, float] = {"random": 400.0}
VIRTUAL_DRAWS = 2.0
#: Once a pair has played this many other games, its rating excludes the games that promoted one of the two.
IMPARTIAL_GAMES = 100
MAX_STEPS = 200
#: Convergence threshold for the Newton step, in units of log strength.
CONVERGENCE_TOLERANCE = 1e-9
#: Maximum size of a Newton step, in units of log strength (about 500 Elo).
STEP_LIMIT = 3.0


def get_config_match_results(state: State, config: str) -> ConfigResults:
    """Return the pairwise results and models of a config and its branches, cached until one of those rows changes."""
    index = state.index
    game = index.root_config(config)
    table = index.rated.get(game)
    if table is None:
        standings = index.standings.get(game, {})
        # Sort by key, because a snapshot need not preserve insertion order. Store the sorted order in the index too,
        # since nearly sorted data sorts much faster the next time.
        ordered = sorted(standings.items())
        standings.clear()
        standings.update(ordered)
        rows = tuple([row for row in standings.values() if row.tally])
        if game in index.growth_parents.values():
            rows = tuple([row for row in rows if not is_equal_time_pairing(state, game, row.a, row.b)])
        models = {}
        for key in (game, *index.branches.get(game, ())):
            for _, digest in index.models.get(key, ()):
                models[digest] = state.models[digest]
        table = ConfigResults(game, rows, models, collect_promotion_match_results(state, models.values()))
        index.rated[game] = table
    return table if config == game else replace(table, config=config)


def collect_promotion_match_results(state: State, models: Iterable[Model]) -> dict[str, MatchResult]:
    """Return the results of the gauntlets that promoted these models, keyed by player pair."""
    results = {}
    for model in models:
        gauntlet = find_gauntlet_that_promoted_model(state, model)
        if gauntlet is not None and not is_equal_time_test(state, gauntlet):
            opponent = gauntlet.spec.opponent
            _, _, harness = opponent.partition("@")
            candidate = f"{model.digest}@{harness}"
            key = pair_key(state.index.root_config(model.config), candidate, opponent)
            results[key] = MatchResult(candidate, opponent, gauntlet.tally, gauntlet.histogram)
    return results


def exclude_promotion_match_games(standing: PairStanding, promoting: Mapping[str, MatchResult]) -> PairStanding:
    """Return a pair's totals without the games that promoted one of the two players, if enough other games remain.

    A model is promoted because those games went well, so including them overestimates its strength.
    """
    games = promoting.get(pair_key(standing.config, standing.a, standing.b))
    if games is None:
        return standing
    remainder = add_match_to_standing(standing, games, -1)
    # Below feature level 2, a match that is voided after the verdict remains in its gauntlet's totals.
    is_consistent = all(min(tally.wins_a, tally.wins_b, tally.draws) >= 0 for tally in remainder.tally)
    if is_consistent and total_games(remainder.tally) >= IMPARTIAL_GAMES:
        return remainder
    return standing


class _HeadToHeadTotals(Struct, frozen=True):
    """Games between players i and j: i's wins (with partial credit for draws), game count, log(seats_j / seats_i)."""

    i: int
    j: int
    won: float
    games: float
    bias: float


def compute_rankings(table: ConfigResults, pinned: Mapping[str, float] = PINNED) -> list[Ranking]:
    """Rate the players of one config, strongest first. If the table names no config, include branch models too."""
    standings = [exclude_promotion_match_games(entry, table.promoting) for entry in table.standings]
    totals = _sum_player_results(standings)
    names = sorted(totals)
    indices = {name: k for k, name in enumerate(names)}
    meetings = list(_iter_head_to_head_totals(standings, indices))
    pinned_by_index = {indices[name]: elo for name, elo in pinned.items() if name in indices}
    theta, errors, anchored = fit_elo_ratings(len(names), meetings, pinned_by_index)
    rows = []
    for name, k in indices.items():
        wins, losses, draws = totals[name]
        digest = _parse_model_digest(name)
        model = table.models.get(digest)
        if model is not None and table.config and model.config != table.config:
            continue
        rows.append(
            Ranking(
                participant=name,
                elo=theta[k],
                stderr=errors[k],
                games=wins + losses + draws,
                wins=wins,
                losses=losses,
                draws=draws,
                anchored=anchored[k],
                model=digest,
                generation=model.generation if model else -1,
                status=str(model.status) if model else "baseline",
            )
        )
    return sorted(rows, key=lambda row: (-row.elo, row.participant))


def describe_if_target_elo_reached(state: State, key: str) -> str:
    """Explain why a config needs no more self-play; return "" while its champion is unrated or below the target."""
    config, champion = state.config(key), state.index.champions.get(key, "")
    if config is None or not config.target_elo or not champion:
        return ""
    if state.cluster.supports(RECORDED_RATINGS):
        elo = get_recorded_champion_rating(state, key)
    else:
        table = get_config_match_results(state, key)
        standings = tuple(exclude_promotion_match_games(standing, table.promoting) for standing in table.standings)
        elo = _fit_rating_with_cache(champion, standings)
    if elo is None or elo < config.target_elo:
        return ""
    return f"its champion's Elo rating of {elo} has reached `target_elo` ({config.target_elo})"


def get_recorded_champion_rating(state: State, key: str) -> int | None:
    """Return the champion's rating as the leader last recorded it."""
    totals = state.totals.get(key)
    if totals is None or totals.champion_elo is UNSET:
        return None
    return totals.champion_elo


def fit_rating_anchored_to_baseline(model: str, table: ConfigResults) -> int | None:
    """Fit all ratings and return the model's; None if no games connect the model to a baseline."""
    ranked = select_most_reliable_rankings(compute_rankings(replace(table, config="")))
    return next((round(row.elo) for row in ranked if row.model == model and row.anchored), None)


@lru_cache(256)
def _fit_rating_with_cache(model: str, standings: tuple[PairStanding, ...]) -> int | None:
    return fit_rating_anchored_to_baseline(model, ConfigResults("", standings, {}))


def fit_elo_ratings(
    n: int, meetings: Sequence[_HeadToHeadTotals], pinned: Mapping[int, float]
) -> tuple[list[float], list[float], list[bool]]:
    """Return the maximum-likelihood Elo, standard error and anchored flag of each of `n` players."""
    elo = [0.0] * n
    errors = [0.0] * n
    anchored = [False] * n
    for component in _find_connected_components(n, meetings):
        members = set(component)
        component_meetings = [m for m in meetings if m.i in members]
        fixed = {k: pinned[k] / SCALE for k in component if k in pinned}
        centred = not fixed
        if centred:
            # Only rating differences are determined, so fix one player and then shift the set to its target mean.
            fixed = {component[0]: 0.0}
        theta, factors = _fit_by_newton_method(component, component_meetings, fixed)
        variance = _compute_variances(factors)
        shift = 0.0
        if centred:
            variance = _recenter_variances_on_mean_rating(variance, factors, component)
            shift = UNANCHORED_ELO - SCALE * sum(theta.values()) / len(component)
        for k in component:
            elo[k] = pinned[k] if k in pinned else SCALE * theta[k] + shift
            errors[k] = SCALE * math.sqrt(max(variance.get(k, 0.0), 0.0))
            anchored[k] = not centred
    return elo, errors, anchored


def choose_most_informative_pair(
    standings: Iterable[PairStanding], players: Sequence[str], games: int
) -> tuple[str, str]:
    """Return the pair of players whose next games would most reduce the total uncertainty of the ratings.

    `players` must be in order of promotion. Adjacent players are assumed to be about equally strong until they have
    played each other. Adding information w about the difference d between two players reduces the sum of the squared
    errors by w |C d|^2 / (1 + w d'C d), where C is the covariance matrix of the ratings.
    """
    indices = {name: k for k, name in enumerate(players)}
    relevant_standings = [standing for standing in standings if standing.a in indices and standing.b in indices]
    meetings = list(_iter_head_to_head_totals(relevant_standings, indices))
    meetings += [_HeadToHeadTotals(k, k + 1, VIRTUAL_DRAWS / 2, VIRTUAL_DRAWS, 0.0) for k in range(len(players) - 1)]
    fixed = {indices[name]: elo / SCALE for name, elo in PINNED.items() if name in indices}
    if not fixed:
        fixed = {0: 0.0}
    theta, factors = _fit_by_newton_method([*indices.values()], meetings, fixed)
    free = [k for k in indices.values() if k not in fixed]
    # The columns of the covariance matrix. Players with fixed ratings have no variance.
    columns = []
    for k in indices.values():
        column = dict.fromkeys(indices.values(), 0.0)
        if k not in fixed:
            unit_vector = dict.fromkeys(free, 0.0)
            unit_vector[k] = 1.0
            column.update(_solve_factorized_system(factors, unit_vector))
        columns.append(column)

    def compute_variance_reduction(pair: tuple[int, int]) -> float:
        i, j = pair
        p = 1 / (1 + math.exp(theta[j] - theta[i]))
        change = [x - y for x, y in zip(columns[i].values(), columns[j].values(), strict=True)]
        weight = games * p * (1 - p)
        return weight * sum(x * x for x in change) / (1 + weight * (change[i] - change[j]))

    i, j = max(combinations(indices.values(), 2), key=compute_variance_reduction)
    return players[i], players[j]


def expected_score(elo: float, part: float = 0.5) -> float:
    """Return the expected score of a side that is `elo` points stronger and has the fraction `part` of the seats."""
    odds = 10 ** (elo / 400) * part
    return odds / (odds + 1 - part)


def _iter_head_to_head_totals(
    standings: Iterable[PairStanding], indices: Mapping[str, int]
) -> Iterable[_HeadToHeadTotals]:
    for standing in standings:
        i, j = indices[standing.a], indices[standing.b]
        for t in standing.tally:
            won = t.wins_a + t.draws * t.seats_a / (t.seats_a + t.seats_b)
            yield _HeadToHeadTotals(i, j, won, float(t.games), math.log(t.seats_b / t.seats_a))
        yield _HeadToHeadTotals(i, j, VIRTUAL_DRAWS / 2, VIRTUAL_DRAWS, 0.0)


def _sum_player_results(standings: Iterable[PairStanding]) -> dict[str, tuple[int, int, int]]:
    """Return the wins, losses and draws of each player."""
    totals: dict[str, tuple[int, int, int]] = {}
    for standing in standings:
        won, drawn, lost = wins_draws_losses(standing.tally)
        for name, wins, losses in ((standing.a, won, lost), (standing.b, lost, won)):
            total_wins, total_losses, total_draws = totals.get(name, (0, 0, 0))
            totals[name] = (total_wins + wins, total_losses + losses, total_draws + drawn)
    return totals


def _find_connected_components(n: int, meetings: Iterable[_HeadToHeadTotals]) -> list[list[int]]:
    """Return the connected components of the graph of games, each with its players in ascending order."""
    root = list(range(n))

    def find_root(k: int) -> int:
        while root[k] != k:
            root[k] = root[root[k]]
            k = root[k]
        return k

    for m in meetings:
        a, b = find_root(m.i), find_root(m.j)
        root[max(a, b)] = min(a, b)
    components: dict[int, list[int]] = {}
    for k in range(n):
        components.setdefault(find_root(k), []).append(k)
    return list(components.values())


def _fit_by_newton_method(
    component: list[int], meetings: Sequence[_HeadToHeadTotals], fixed: Mapping[int, float]
) -> tuple[dict[int, float], list[_Factor]]:
    """Return the log strengths, and the factorized information matrix of the players whose ratings are not fixed.

    A player with only one opponent does not affect any other rating. Most models are such leaves: they played only the
    current champion and were rejected. Leaves are rated relative to their opponents after the other players are fitted.
    """
    leaves = _remove_players_with_one_opponent(meetings, fixed)
    leaf_players = {k for k, _, _ in leaves}
    core = [m for m in meetings if m.i not in leaf_players and m.j not in leaf_players]
    theta, factors = _fit_strengths_jointly([k for k in component if k not in leaf_players], core, fixed)
    leaf_factors = []
    for k, opponent, games in reversed(leaves):
        distance, weight = _estimate_advantage_over_opponent(games)
        theta[k] = theta[opponent] + distance
        multipliers = [] if opponent in fixed else [(opponent, -1.0)]
        leaf_factors.append((k, weight, multipliers))
    return theta, [*reversed(leaf_factors), *factors]


#: One player's games against another: wins (with partial credit for draws), game count, log(opponent seats / own
#: seats).
_Games = list[tuple[float, float, float]]


def _remove_players_with_one_opponent(
    meetings: Iterable[_HeadToHeadTotals], fixed: Collection[int]
) -> list[tuple[int, int, _Games]]:
    """Repeatedly remove players that have only one opponent, and return each with its opponent and their games."""
    opponents: dict[int, dict[int, _Games]] = {}
    for m in meetings:
        opponents.setdefault(m.i, {}).setdefault(m.j, []).append((m.won, m.games, m.bias))
        opponents.setdefault(m.j, {}).setdefault(m.i, []).append((m.games - m.won, m.games, -m.bias))
    leaves = []
    queue = [k for k, others in opponents.items() if len(others) == 1 and k not in fixed]
    for k in queue:
        ((opponent, games),) = opponents.pop(k).items()
        leaves.append((k, opponent, games))
        del opponents[opponent][k]
        if len(opponents[opponent]) == 1 and opponent not in fixed:
            queue.append(opponent)
    return leaves


def _estimate_advantage_over_opponent(games: _Games) -> tuple[float, float]:
    """Return a player's advantage over one opponent in log strength, and the Fisher information of that estimate."""
    won = sum([points for points, _, _ in games])
    played = sum([count for _, count, _ in games])
    distance = math.log(won / (played - won))
    for _ in range(MAX_STEPS):
        slope = weight = 0.0
        for points, count, bias in games:
            p = 1 / (1 + math.exp(bias - distance))
            slope += points - count * p
            weight += count * p * (1 - p)
        step = slope / weight
        distance += min(max(step, -STEP_LIMIT), STEP_LIMIT)
        if abs(step) < CONVERGENCE_TOLERANCE:
            break
    return distance, weight


def _fit_strengths_jointly(
    players: list[int], meetings: Sequence[_HeadToHeadTotals], fixed: Mapping[int, float]
) -> tuple[dict[int, float], list[_Factor]]:
    start = sum(fixed.values()) / len(fixed)
    theta = {k: fixed.get(k, start) for k in players}
    free = [k for k in players if k not in fixed]
    factors: list[_Factor] = []
    for _ in range(MAX_STEPS):
        gradient = dict.fromkeys(free, 0.0)
        information = {k: {k: 0.0} for k in free}
        for m in meetings:
            p = 1 / (1 + math.exp(theta[m.j] - theta[m.i] + m.bias))
            slope = m.won - m.games * p
            weight = m.games * p * (1 - p)
            for k, sign in ((m.i, 1), (m.j, -1)):
                if k in gradient:
                    gradient[k] += sign * slope
                    information[k][k] += weight
            if m.i in gradient and m.j in gradient:
                for k, other in ((m.i, m.j), (m.j, m.i)):
                    information[k][other] = information[k].get(other, 0.0) - weight
        factors = _factorize_sparse_matrix(information)
        step = _solve_factorized_system(factors, gradient)
        longest = max((abs(s) for s in step.values()), default=0.0)
        scale = min(1.0, STEP_LIMIT / longest) if longest else 1.0
        for k, s in step.items():
            theta[k] += scale * s
        if longest < CONVERGENCE_TOLERANCE:
            break
    return theta, factors


#: An eliminated matrix row: its index, its pivot, and its multiplier for each row that is eliminated later.
_Factor = tuple[int, float, list[tuple[int, float]]]


def _factorize_sparse_matrix(rows: dict[int, dict[int, float]]) -> list[_Factor]:
    """Factorize a sparse symmetric positive definite matrix by Gaussian elimination. This consumes `rows`.

    The row with the fewest entries is eliminated first. Most models have played only one or two champions, so there is
    almost no fill-in, and hundreds of models take milliseconds.
    """
    queue = [(len(row), k) for k, row in rows.items()]
    heapify(queue)
    factors: list[_Factor] = []
    while queue:
        size, k = heappop(queue)
        if k not in rows or len(rows[k]) != size:
            continue  # Stale heap entry: the row was eliminated or its size changed.
        row = rows.pop(k)
        pivot = row.pop(k)
        multipliers = [(j, x / pivot) for j, x in row.items()]
        for j, multiplier in multipliers:
            other_row = rows[j]
            del other_row[k]
            for i, x in row.items():
                other_row[i] = other_row.get(i, 0.0) - multiplier * x
            heappush(queue, (len(other_row), j))
        factors.append((k, pivot, multipliers))
    return factors


def _solve_factorized_system(factors: Sequence[_Factor], right: Mapping[int, float]) -> dict[int, float]:
    """Solve the factorized system for one right-hand side."""
    solution = dict(right)
    for k, _, multipliers in factors:
        for j, multiplier in multipliers:
            solution[j] -= multiplier * solution[k]
    for k, pivot, multipliers in reversed(factors):
        solution[k] = solution[k] / pivot - sum(multiplier * solution[j] for j, multiplier in multipliers)
    return solution


def _compute_variances(factors: Sequence[_Factor]) -> dict[int, float]:
    """Return the diagonal of the inverse matrix, using Takahashi's recursion.

    Rows are processed in reverse elimination order. Each row needs only the entries between rows that were eliminated
    after it, and those entries have already been computed.
    """
    inverse: dict[int, dict[int, float]] = {}
    for k, pivot, multipliers in reversed(factors):
        row = {}
        for i, _ in multipliers:
            inverse_row = inverse[i]
            row[i] = -sum(
                [multiplier * (inverse_row[j] if j in inverse_row else inverse[j][i]) for j, multiplier in multipliers]
            )
        row[k] = 1 / pivot - sum([multiplier * row[j] for j, multiplier in multipliers])
        inverse[k] = row
    return {k: row[k] for k, row in inverse.items()}


def _recenter_variances_on_mean_rating(
    variances: Mapping[int, float], factors: Sequence[_Factor], component: Sequence[int]
) -> dict[int, float]:
    """Convert variances relative to the fixed player into variances relative to the component's mean.

    For covariance matrix C, the result is C[k, k] - 2 mean(C[k]) + mean(C), regardless of which player was fixed.
    """
    covariance_with_mean = _solve_factorized_system(factors, dict.fromkeys(variances, 1 / len(component)))
    mean_variance = sum(covariance_with_mean.values()) / len(component)
    return {k: variances.get(k, 0.0) - 2 * covariance_with_mean.get(k, 0.0) + mean_variance for k in component}


def _parse_model_digest(participant: str) -> str:
    """Return the digest of a participant's model, or "" for a baseline or for heuristic weights."""
    return "" if participant.endswith(f"@{HEURISTIC}") else participant_model_digest(participant)


def select_most_reliable_rankings(ranks: Iterable[Ranking]) -> list[Ranking]:
    """Return one ranking per model, preferring anchored rankings and then the ranking with the most games.

    A model that plays with a different engine is a separate participant, whose rating may not be comparable to others.
    """
    preferred_last = sorted(ranks, key=lambda ranking: (ranking.anchored, ranking.games))
    by_model = {_parse_model_digest(ranking.participant): ranking for ranking in preferred_last}
    return [ranking for digest, ranking in by_model.items() if digest]


def find_champion_ranking(ranks: Iterable[Ranking]) -> Ranking | None:
    """Return the champion's ranking as chosen by `select_most_reliable_rankings`, or None."""
    return next((row for row in select_most_reliable_rankings(ranks) if row.status == ModelStatus.CHAMPION), None)
