"""Elo ratings, computed from the counted results when they are read.

The replicated state holds integers only. Every node computes the same ratings, because it reads the same sums in the
same order.

Model: in a game of two teams with seats s_a and s_b and strengths g_a and g_b, a's team wins with probability
s_a g_a / (s_a g_a + s_b g_b): Bradley-Terry for one seat each, Plackett-Luce's first place for more. A draw is half
a win for both. Each pair that met gets two virtual draws, so a clean sheet stays finite. Baselines that are
pinned hold their rating; everything else is the maximum of the likelihood, by Newton's method on its
concave logarithm. Standard errors are from the inverse of the Fisher information: against the pinned baselines, or
against the mean of a set that never met one.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from heapq import heapify, heappop, heappush
from itertools import combinations

from msgspec import UNSET, Struct
from msgspec.structs import replace

from statemachine.models.registry import model_of, promoting_test
from statemachine.query_results import Ranking
from statemachine.schema.artifacts import HEURISTIC
from statemachine.schema.matches import PairStanding, pair_key
from statemachine.schema.models import Model, ModelStatus
from statemachine.state import State
from statemachine.tallies import ConfigResults, added, games_of, score_of
from statemachine.types import MatchResult

#: Elo points per natural-logarithm unit of strength
SCALE = 400 / math.log(10)
#: where a set of participants that never met a pinned one is centred
UNANCHORED_ELO = 1500.0
PINNED: Mapping[str, float] = {"random": 400.0}
VIRTUAL_DRAWS = 2.0
#: games of a pair that take the place of those that promoted one of the two
IMPARTIAL_GAMES = 100
MAX_STEPS = 200
#: no longer step is left to go, in units of log strength
CLOSE = 1e-9
#: a Newton step is cut to this many units of log strength, about 500 Elo
STEP_LIMIT = 3.0
#: From this feature level on, the leader fits ratings in a worker thread and records the result in the state.
RECORDED_RATING_LEVEL = 4


def table_of(state: State, config: str) -> ConfigResults:
    """The sums of one config, its models and those of its branches, kept until one of these rows is written."""
    index = state.index
    game = index.game_of(config)
    table = index.rated.get(game)
    if table is None:
        sums = index.standings.get(game, {})
        # In the order of their keys: a snapshot need not have them in the order in which they were written. They
        # stay in it, since what is in order but for a few is sorted much faster.
        ordered = sorted(sums.items())
        sums.clear()
        sums.update(ordered)
        rows = tuple([row for row in sums.values() if row.tally])
        keys = (game, *index.branches.get(game, ()))
        models = {digest: state.models[digest] for key in keys for _, digest in index.models.get(key, ())}
        table = index.rated[game] = ConfigResults(game, rows, models, promoting_games(state, models.values()))
    return table if config == game else replace(table, config=config)


def promoting_games(state: State, models: Iterable[Model]) -> dict[str, MatchResult]:
    """By the key of the pair, the games that promoted these models against the champions before them."""
    found = {}
    for model in models:
        test = promoting_test(state, model)
        if test is not None:
            them = test.spec.opponent
            us = f"{model.digest}@{them.partition('@')[2]}"
            found[pair_key(state.index.game_of(model.config), us, them)] = MatchResult(
                us, them, test.tally, test.histogram
            )
    return found


def impartial(row: PairStanding, promoting: Mapping[str, MatchResult]) -> PairStanding:
    """The sum of a pair without the games that promoted one of the two, once it has enough others.

    A model is promoted when its games went well, so these say more of it than is true.
    """
    games = promoting.get(pair_key(row.config, row.a, row.b))
    if games is None:
        return row
    rest = added(row, games, -1)
    # Below feature level 2 a match that was voided later is still in the sum of its test.
    whole = all(min(t.wins_a, t.wins_b, t.draws) >= 0 for t in rest.tally)
    return rest if whole and games_of(rest.tally) >= IMPARTIAL_GAMES else row


class _Meeting(Struct, frozen=True):
    """Games of i against j: i's share of the wins, all games, and log(seats_j / seats_i)."""

    i: int
    j: int
    won: float
    games: float
    bias: float


def rankings(table: ConfigResults, pinned: Mapping[str, float] = PINNED) -> list[Ranking]:
    """Rate the participants of one config, best first; those of its branches too if the table names no config."""
    standings = [impartial(row, table.promoting) for row in table.standings]
    names = sorted({n for row in standings for n in (row.a, row.b)})
    place = {name: k for k, name in enumerate(names)}
    meetings = list(_meetings(standings, place))
    theta, errors, anchored = rate(len(names), meetings, {place[n]: e for n, e in pinned.items() if n in place})
    totals = _totals(standings)
    rows = []
    for name, k in place.items():
        wins, losses, draws = totals[name]
        digest = _trained(name)
        row = table.models.get(digest)
        if row is not None and row.config != table.config != "":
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
                generation=row.generation if row else -1,
                status=str(row.status) if row else "baseline",
            )
        )
    return sorted(rows, key=lambda r: (-r.elo, r.participant))


def target_reached(state: State, key: str) -> str:
    """Explain why a config needs no more self-play; return "" while its champion is unrated or below the target."""
    config, champion = state.config(key), state.index.champions.get(key, "")
    if config is None or not config.target_elo or not champion:
        return ""
    if state.cluster.feature_level >= RECORDED_RATING_LEVEL:
        elo = recorded_rating(state, key)
    else:
        table = table_of(state, key)
        elo = _cached_rating(champion, tuple(impartial(row, table.promoting) for row in table.standings))
    reached = elo is not None and elo >= config.target_elo
    return f"its champion is rated {elo}, and `target_elo` is {config.target_elo}" if reached else ""


def recorded_rating(state: State, key: str) -> int | None:
    """Return the champion's rating as the leader last recorded it."""
    totals = state.totals.get(key)
    return None if totals is None or totals.champion_elo is UNSET else totals.champion_elo


def anchored_rating(model: str, table: ConfigResults) -> int | None:
    """Fit all ratings and return the model's; None if no games connect the model to a baseline."""
    ranked = models_among(rankings(replace(table, config="")))
    return next((round(row.elo) for row in ranked if row.model == model and row.anchored), None)


@lru_cache(256)
def _cached_rating(model: str, standings: tuple[PairStanding, ...]) -> int | None:
    return anchored_rating(model, ConfigResults("", standings, {}))


def rate(
    n: int, meetings: Sequence[_Meeting], pinned: Mapping[int, float]
) -> tuple[list[float], list[float], list[bool]]:
    """Maximum-likelihood Elo, standard error and anchoring of n participants."""
    elo = [0.0] * n
    errors = [0.0] * n
    anchored = [False] * n
    for part in _components(n, meetings):
        inside = set(part)
        met = [m for m in meetings if m.i in inside]
        held = {k: pinned[k] / SCALE for k in part if k in pinned}
        centred = not held
        if centred:
            # Only differences are known: hold one, then move the set to its centre.
            held = {part[0]: 0.0}
        theta, factors = _newton(part, met, held)
        variance = _variances(factors)
        if centred:
            variance = _centred(variance, factors, part)
        shift = UNANCHORED_ELO - SCALE * sum(theta.values()) / len(part) if centred else 0.0
        for k in part:
            elo[k] = pinned[k] if k in pinned else SCALE * theta[k] + shift
            errors[k] = SCALE * math.sqrt(max(variance.get(k, 0.0), 0.0))
            anchored[k] = not centred
    return elo, errors, anchored


def most_telling(standings: Iterable[PairStanding], players: Sequence[str], games: int) -> tuple[str, str]:
    """The two players whose next games make the ratings of all of them most certain.

    `players` are in the order in which they became champions, so that neighbours are of about the same strength until
    they have met. Adding information w to the difference d of two players takes w |C d|^2 / (1 + w d'C d) from the sum
    of the squared errors, with C the covariance of the ratings.
    """
    place = {name: k for k, name in enumerate(players)}
    met = [*_meetings((row for row in standings if row.a in place and row.b in place), place)]
    met += [_Meeting(k, k + 1, VIRTUAL_DRAWS / 2, VIRTUAL_DRAWS, 0.0) for k in range(len(players) - 1)]
    held = {place[name]: elo / SCALE for name, elo in PINNED.items() if name in place} or {0: 0.0}
    theta, factors = _newton([*place.values()], met, held)
    free = [k for k in place.values() if k not in held]
    zero = dict.fromkeys(place.values(), 0.0)
    columns = [zero | _solved(factors, dict.fromkeys(free, 0.0) | {k: 1.0}) if k in free else zero for k in zero]

    def gain(pair: tuple[int, int]) -> float:
        i, j = pair
        p = 1 / (1 + math.exp(theta[j] - theta[i]))
        change = [x - y for x, y in zip(columns[i].values(), columns[j].values(), strict=True)]
        weight = games * p * (1 - p)
        return weight * sum(x * x for x in change) / (1 + weight * (change[i] - change[j]))

    i, j = max(combinations(place.values(), 2), key=gain)
    return players[i], players[j]


def expected_score(elo: float, part: float = 0.5) -> float:
    """Share of the points for a side that is `elo` stronger and has this part of the seats."""
    odds = 10 ** (elo / 400) * part
    return odds / (odds + 1 - part)


def _meetings(standings: Iterable[PairStanding], place: Mapping[str, int]) -> Iterable[_Meeting]:
    for row in standings:
        i, j = place[row.a], place[row.b]
        for t in row.tally:
            won = t.wins_a + t.draws * t.seats_a / (t.seats_a + t.seats_b)
            yield _Meeting(i, j, won, float(t.games), math.log(t.seats_b / t.seats_a))
        yield _Meeting(i, j, VIRTUAL_DRAWS / 2, VIRTUAL_DRAWS, 0.0)


def _totals(standings: Iterable[PairStanding]) -> dict[str, tuple[int, int, int]]:
    totals: dict[str, tuple[int, int, int]] = {}
    for row in standings:
        won, drawn, lost = score_of(row.tally)
        for name, wins, losses in ((row.a, won, lost), (row.b, lost, won)):
            w, v, d = totals.get(name, (0, 0, 0))
            totals[name] = (w + wins, v + losses, d + drawn)
    return totals


def _components(n: int, meetings: Iterable[_Meeting]) -> list[list[int]]:
    """Sets of participants connected by games, each in ascending order."""
    root = list(range(n))

    def find(k: int) -> int:
        while root[k] != k:
            root[k] = root[root[k]]
            k = root[k]
        return k

    for m in meetings:
        a, b = find(m.i), find(m.j)
        root[max(a, b)] = min(a, b)
    parts: dict[int, list[int]] = {}
    for k in range(n):
        parts.setdefault(find(k), []).append(k)
    return list(parts.values())


def _newton(
    part: list[int], meetings: Sequence[_Meeting], held: Mapping[int, float]
) -> tuple[dict[int, float], list[_Factor]]:
    """Strengths in log units, and the eliminated information of those that are not held.

    Who met one other alone says nothing of anybody else, so most models, which met the champion of their time and were
    rejected, are placed beside it when the others are.
    """
    hangers = _hangers(meetings, held)
    outside = {k for k, _, _ in hangers}
    core = [m for m in meetings if m.i not in outside and m.j not in outside]
    theta, factors = _newton_of_core([k for k in part if k not in outside], core, held)
    first = []
    for k, other, games in reversed(hangers):
        distance, weight = _distance(games)
        theta[k] = theta[other] + distance
        first.append((k, weight, [] if other in held else [(other, -1.0)]))
    return theta, [*reversed(first), *factors]


#: games of one participant against another: its share of the wins, all games, and log(their seats / its seats)
_Games = list[tuple[float, float, float]]


def _hangers(meetings: Iterable[_Meeting], held: Collection[int]) -> list[tuple[int, int, _Games]]:
    """Participants that met one other alone, whom they met, and their games; without these others may be such too."""
    met: dict[int, dict[int, _Games]] = {}
    for m in meetings:
        met.setdefault(m.i, {}).setdefault(m.j, []).append((m.won, m.games, m.bias))
        met.setdefault(m.j, {}).setdefault(m.i, []).append((m.games - m.won, m.games, -m.bias))
    found = []
    queue = [k for k, others in met.items() if len(others) == 1 and k not in held]
    for k in queue:
        ((other, games),) = met.pop(k).items()
        found.append((k, other, games))
        del met[other][k]
        if len(met[other]) == 1 and other not in held:
            queue.append(other)
    return found


def _distance(games: _Games) -> tuple[float, float]:
    """How much stronger one of two is in log units, and how much its games say about that."""
    won, played = sum([one[0] for one in games]), sum([one[1] for one in games])
    distance = math.log(won / (played - won))
    for _ in range(MAX_STEPS):
        slope = weight = 0.0
        for points, count, bias in games:
            p = 1 / (1 + math.exp(bias - distance))
            slope += points - count * p
            weight += count * p * (1 - p)
        step = slope / weight
        distance += min(max(step, -STEP_LIMIT), STEP_LIMIT)
        if abs(step) < CLOSE:
            break
    return distance, weight


def _newton_of_core(
    part: list[int], meetings: Sequence[_Meeting], held: Mapping[int, float]
) -> tuple[dict[int, float], list[_Factor]]:
    start = sum(held.values()) / len(held)
    theta = {k: held.get(k, start) for k in part}
    free = [k for k in part if k not in held]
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
        factors = _factors(information)
        step = _solved(factors, gradient)
        longest = max((abs(s) for s in step.values()), default=0.0)
        cut = min(1.0, STEP_LIMIT / longest) if longest else 1.0
        for k, s in step.items():
            theta[k] += cut * s
        if longest < CLOSE:
            break
    return theta, factors


#: an eliminated row: its number, its pivot, and what of it is taken from each row that came after it
_Factor = tuple[int, float, list[tuple[int, float]]]


def _factors(rows: dict[int, dict[int, float]]) -> list[_Factor]:
    """Eliminate a symmetric positive definite matrix of sparse rows, used up by it.

    The row with the fewest others first: most models met a champion or two, so next to nothing is filled in and
    hundreds of models take milliseconds.
    """
    queue = [(len(row), k) for k, row in rows.items()]
    heapify(queue)
    factors: list[_Factor] = []
    while queue:
        size, k = heappop(queue)
        if k not in rows or len(rows[k]) != size:
            continue  # it was eliminated, or has another place in the queue
        row = rows.pop(k)
        pivot = row.pop(k)
        shares = [(j, x / pivot) for j, x in row.items()]
        for j, share in shares:
            other = rows[j]
            del other[k]
            for i, x in row.items():
                other[i] = other.get(i, 0.0) - share * x
            heappush(queue, (len(other), j))
        factors.append((k, pivot, shares))
    return factors


def _solved(factors: Sequence[_Factor], right: Mapping[int, float]) -> dict[int, float]:
    """The solution of the eliminated system for one right side."""
    found = dict(right)
    for k, _, shares in factors:
        for j, share in shares:
            found[j] -= share * found[k]
    for k, pivot, shares in reversed(factors):
        found[k] = found[k] / pivot - sum(share * found[j] for j, share in shares)
    return found


def _variances(factors: Sequence[_Factor]) -> dict[int, float]:
    """The diagonal of the inverse.

    From the last row back each needs only the entries between the rows that were left when it was eliminated, and these
    are known by then: Takahashi's recursion.
    """
    inverse: dict[int, dict[int, float]] = {}
    for k, pivot, shares in reversed(factors):
        row = {}
        for i, _ in shares:
            of_i = inverse[i]
            row[i] = -sum([share * (of_i[j] if j in of_i else inverse[j][i]) for j, share in shares])
        row[k] = 1 / pivot - sum([share * row[j] for j, share in shares])
        inverse[k] = row
    return {k: row[k] for k, row in inverse.items()}


def _centred(variances: Mapping[int, float], factors: Sequence[_Factor], part: Sequence[int]) -> dict[int, float]:
    """Variances of the distances from a set's mean, from those of the distances from the one that was held.

    With C the covariance there, that is C[k, k] - 2 mean(C[k]) + mean(C); whom it was held by does not matter.
    """
    to_mean = _solved(factors, dict.fromkeys(variances, 1 / len(part)))
    of_mean = sum(to_mean.values()) / len(part)
    return {k: variances.get(k, 0.0) - 2 * to_mean.get(k, 0.0) + of_mean for k in part}


def _trained(participant: str) -> str:
    """The model that a participant plays with; empty for a baseline, and for weights of a heuristic."""
    return "" if participant.endswith(f"@{HEURISTIC}") else model_of(participant)


def models_among(ranks: Iterable[Ranking]) -> list[Ranking]:
    """Each model as it plays most. With another engine it is another participant, perhaps comparable with nobody."""
    usual = {_trained(row.participant): row for row in sorted(ranks, key=lambda row: (row.anchored, row.games))}
    return [row for digest, row in usual.items() if digest]


def champion_among(ranks: Iterable[Ranking]) -> Ranking | None:
    """The champion as it plays most."""
    return next((row for row in models_among(ranks) if row.status == ModelStatus.CHAMPION), None)
