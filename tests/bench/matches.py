"""Matches between Connect Four networks without search, as in the demo's gating matches."""

from __future__ import annotations

from collections.abc import Iterable

import numpy as np

from executors.workloads import games, players
from executors.workloads.contract import StopSignal
from executors.workloads.engines import PolicyOnly
from executors.workloads.evaluation import Openings, play_out, score, seatings
from executors.workloads.evaluator import Network
from ringrift_cluster.config.settings_profiles import DEMO_SIZES
from statemachine.evaluation.elo import compute_rankings
from statemachine.query_results import Ranking
from statemachine.schema.matches import PairStanding
from statemachine.tallies import ConfigResults
from statemachine.types import Tally
from tests.bench import strength


def play(names: tuple[str, str], nets: tuple[Network, Network], groups: int, seed: int) -> PairStanding:
    """Play groups of two games that share an opening, with the seats swapped."""
    game, sizes = games.load(strength.CONFIG), DEMO_SIZES[strength.CONFIG]
    seats = seatings(game.players)
    opening = Openings(game, sizes.opening_plies, players.generator(seed, 0)).deal(groups)
    a, b = (
        PolicyOnly(game, net, players.generator(seed, side), float(sizes.temperature))
        for side, net in enumerate(nets, 1)
    )
    state = opening.take(np.arange(groups).repeat(len(seats)))
    winner = play_out(game, state, np.tile(seats, (groups, 1)), a, b, StopSignal())
    assert winner is not None
    tally = score(winner.reshape(groups, -1), seats).tally
    return PairStanding(game.key, *names, tuple(Tally(**row) for row in tally))


def rated(matches: Iterable[PairStanding]) -> list[Ranking]:
    """Return the players ranked by strength."""
    return compute_rankings(ConfigResults("", tuple(matches), {}))
