"""Error rates of the default gates, measured by simulating thousands of gating matches between players of known
strength.

A gating match is checked after each evaluation, respects the gate's minimum number of games, and continues past the
maximum. In a two-player pair of games, one game starts with an advantage that varies by opening. With more players,
games are independent.
"""

from __future__ import annotations

from collections import Counter

import numpy as np
import pytest
from msgspec.structs import replace
from numpy.typing import NDArray

from ringrift_cluster.config import settings_profiles
from ringrift_cluster.controllers.evaluation.pairings import games_per_group
from statemachine.commands.gauntlets import StartGauntlet
from statemachine.evaluation.elo import expected_score
from statemachine.evaluation.sprt import SprtState, evaluate_sprt
from statemachine.schema.gauntlets import Gauntlet, GauntletStatus
from statemachine.settings.game_configs import GameConfig
from statemachine.types import Tally
from tests.support.state_machine import digest_of

pytestmark = pytest.mark.system

Histograms = NDArray[np.int64]
DRAWS = 0.1
ADVANTAGE = 0.25


def config_of(profile: str, key: str) -> GameConfig:
    config = settings_profiles.build_profile_settings(settings_profiles.Profile(profile))[f"config/{key}"]
    assert isinstance(config, GameConfig)
    return config


def open_test(config: GameConfig) -> Gauntlet:
    """Build a running gating match as the controller would start it."""
    gate = config.gate
    spec = StartGauntlet(
        "g",
        "any",
        digest_of("new"),
        f"{digest_of('old')}@{gate.harness}",
        elo0=gate.elo0,
        elo1=gate.elo1,
        alpha_milli=gate.alpha_milli,
        beta_milli=gate.beta_milli,
        floor_games=gate.floor_games,
        cap_games=gate.cap_games,
    )
    return Gauntlet(spec, GauntletStatus.RUNNING, 1, 0, exact_llr=True)


def evaluations(rng: np.random.Generator, config: GameConfig, elo: float, runs: int) -> Histograms:
    """Simulate one evaluation for each of `runs` gating matches, and return histograms of half points per group."""
    shape = (runs, config.gate.groups_per_job)
    n = config.players
    if n == 2:
        share, better = expected_score(elo), rng.uniform(-ADVANTAGE, ADVANTAGE, shape)
        points = np.zeros(shape, np.int64)
        for chance in (share + better, share - better):
            drawn = rng.random(shape) - (chance - DRAWS / 2)
            points += np.where(drawn < 0, 2, np.where(drawn < DRAWS, 1, 0))
    else:
        g = 10 ** (elo / 400)
        points = 2 * rng.binomial(n, g / (g + n - 1), shape) + 2 * rng.binomial(
            n, (n - 1) * g / ((n - 1) * g + 1), shape
        )
    bins = 2 * games_per_group(config) + 1
    return np.stack([(points == h).sum(1) for h in range(bins)], axis=1)


def watch_of(config: GameConfig) -> Gauntlet:
    """Build the regression check of a new champion against the previous champion."""
    gate, test = config.gate, open_test(config)
    floor = min(gate.floor_games, gate.watch_games)
    bounds = {"elo0": gate.elo0 - gate.elo1, "elo1": 0, "floor_games": floor, "cap_games": gate.watch_games}
    return replace(test, spec=replace(test.spec, **bounds))


def read(test: Gauntlet, config: GameConfig, histogram: Histograms) -> SprtState:
    games, others = int(histogram.sum()) * games_per_group(config), config.players - 1
    tally = (Tally(1, others, games // 2, 0, 0), Tally(others, 1, games // 2, 0, 0))
    return evaluate_sprt(replace(test, tally=tally, histogram=tuple(histogram.tolist())))


def endless(test: Gauntlet) -> Gauntlet:
    """Return a copy of the gating match whose game limit is effectively removed."""
    return replace(test, spec=replace(test.spec, cap_games=10**6))


def verdicts(config: GameConfig, test: Gauntlet, elo: float, runs: int = 2_000) -> dict[str, float]:
    """Return the fractions of gating matches that accept and reject a candidate that is `elo` points stronger."""
    rng = np.random.default_rng(1)
    sums = np.zeros((runs, 2 * games_per_group(config) + 1), np.int64)
    found: Counter[str] = Counter()
    left = np.arange(runs)
    while len(left):
        sums[left] += evaluations(rng, config, elo, len(left))
        said = [read(test, config, sums[run]).verdict for run in left]
        found.update(word for word in said if word)
        left = left[[not word for word in said]]
    return {word: count / runs for word, count in found.items()}


def long(name: str) -> object:
    """Leave a gate to `make simulate-sprt`: the narrower bounds of the fleet profile need many more games."""
    return pytest.param(name, marks=pytest.mark.long("simulate-sprt"))


@pytest.mark.parametrize(
    "name",
    ["demo connect4_2p", "demo hex8_3p", long("fleet hex8_2p"), long("fleet square19_3p"), long("fleet hex8_4p")],
)
def test_a_seeded_gate_errs_in_at_most_one_test_of_twenty(name: str) -> None:
    config = config_of(*name.split())
    test = endless(open_test(config))
    assert verdicts(config, test, config.gate.elo0)["accepted"] <= 0.05
    assert verdicts(config, test, config.gate.elo1)["rejected"] <= 0.05


@pytest.mark.parametrize("name", ["demo connect4_2p", long("fleet hex8_2p"), long("fleet hex8_4p")])
def test_a_champion_that_is_weaker_loses_its_place_and_one_that_is_as_strong_keeps_it(name: str) -> None:
    config = config_of(*name.split())
    assert verdicts(config, watch_of(config), 0)["rejected"] <= 0.03
    assert verdicts(config, watch_of(config), -70)["rejected"] >= 0.89


def strength_after(config: GameConfig, candidates: int, keeps: bool, rng: np.random.Generator) -> float:
    """Return the champion's strength when each training job adds 10 +- 10 Elo to its initial model.

    With `keeps`, the initial model is the newest model, unless that model scored below 50 % against the champion.
    """
    champion = parent = 0.0
    test = endless(open_test(config))
    for _ in range(candidates):
        candidate = parent + rng.normal(10, 10)
        histogram = np.zeros(2 * games_per_group(config) + 1, np.int64)
        while not (reading := read(test, config, histogram)).verdict:
            histogram += evaluations(rng, config, candidate - champion, 1)[0]
        if reading.verdict == GauntletStatus.ACCEPTED:
            champion = candidate
        parent = candidate if keeps and reading.score >= 0.5 else champion
    return champion


def test_gains_that_are_too_small_for_a_promotion_add_up() -> None:
    config = config_of("demo", "connect4_2p")
    rng = np.random.default_rng(1)
    kept, dropped = (np.mean([strength_after(config, 20, keeps, rng) for _ in range(40)]) for keeps in (True, False))
    assert kept > 3 * dropped
