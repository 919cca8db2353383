"""The settings of a gating test before and after its config has `mature_games`."""

from __future__ import annotations

import msgspec
import pytest

from statemachine.evaluation.mature_gates import MAX_CAP_GAMES, adapt_gate_to_age
from statemachine.schema.figures import Totals
from statemachine.settings.game_configs import Gate, Stage
from statemachine.state import State
from tests.support.state_machine import CONFIG, TEMPLATE


@pytest.mark.parametrize(
    ("games", "cap_games", "expected_elo1", "expected_cap_games"),
    [(99, 300, 70, 300), (100, 300, 35, 1_200), (100, MAX_CAP_GAMES, 35, MAX_CAP_GAMES)],
)
def test_an_adapted_gate_is_a_valid_setting(
    games: int, cap_games: int, expected_elo1: int, expected_cap_games: int
) -> None:
    state = State()
    state.totals[CONFIG] = Totals(CONFIG, games=games)
    gate = adapt_gate_to_age(state, CONFIG, Gate(Stage(TEMPLATE), elo1=70, cap_games=cap_games, mature_games=100))
    assert (gate.elo1, gate.cap_games) == (expected_elo1, expected_cap_games)
    assert msgspec.convert(msgspec.to_builtins(gate), Gate) == gate
