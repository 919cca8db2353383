"""The comparison of a GPU's results with the CPU's, and the check that recorded games are legal."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest

from executors.gpu_test.comparisons import TOLERANCES, compare_results
from executors.gpu_test.networks import BUILT_IN_NETWORK, OPENSPIEL_NETWORK, NetworkChoice
from executors.gpu_test.records import STEP_NAMES
from executors.gpu_test.steps import count_legal_games
from executors.workloads import games, selfplay, shards
from executors.workloads.contract import StopSignal

RESULTS = [(step, name) for step in STEP_NAMES for name in TOLERANCES[step]]


@pytest.mark.parametrize(("step", "name"), RESULTS)
def test_each_result_passes_only_within_its_own_tolerance(step: str, name: str) -> None:
    expected = {key: np.ones(()) for key in TOLERANCES[step]}
    limit = TOLERANCES[step][name].limit

    def list_failures(value: float) -> list[str]:
        comparisons = compare_results(step, expected, expected | {name: np.array(value)})
        return [comparison.name for comparison in comparisons if not comparison.passed]

    assert list_failures(1 + 0.99 * limit) == list_failures(1 - 0.99 * limit) == []
    for value in (1.001 + limit, 0.999 - limit, np.nan, np.inf):
        assert list_failures(value) == [name]


def test_one_wrong_output_among_many_fails() -> None:
    expected = {"policy": np.zeros((300, 7)), "value": np.zeros((300, 2))}
    actual = {name: array.copy() for name, array in expected.items()}
    actual["policy"][299, 6], actual["value"][0, 0] = 0.25, np.nan
    comparisons = compare_results("inference", expected, actual)
    assert [(comparison.difference, comparison.passed) for comparison in comparisons] == [(0.25, False), (None, False)]


@pytest.mark.parametrize("network", [BUILT_IN_NETWORK, OPENSPIEL_NETWORK], ids=lambda network: network.config)
def test_a_game_that_breaks_a_rule_is_not_counted(tmp_path: Path, network: NetworkChoice) -> None:
    arguments = [*network.game_arguments, "--games", "3", "--opening-plies", "0", "--job-dir", str(tmp_path)]
    selfplay.main(arguments, StopSignal())
    game = games.load(network.config, network.openspiel)
    positions = shards.read_for(tmp_path / "out/games-00000.npz", game)
    rows = np.arange(len(positions))
    assert count_legal_games(game, positions) == 3
    for omitted_row in (0, 2, rows[-1]):
        assert count_legal_games(game, positions.take(rows != omitted_row)) == 2
    for column, value in (("policy", 0), ("score", 0.25), ("observation", 2)):
        changed = positions.take(rows)
        getattr(changed, column)[0] = value
        assert count_legal_games(game, changed) == 2
