"""Model names in messages."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.models.names import format_model_name
from tests.support.fleet import Fleet


def test_a_model_is_named_by_its_generation_unless_that_is_ambiguous() -> None:
    fleet = Fleet(slots=4)
    while len(fleet.state.index.models.get("connect4_2p", ())) < 2:
        fleet.run_round()
    state = fleet.state
    first, second = (digest for _, digest in state.index.models["connect4_2p"])
    assert format_model_name(state, "connect4_2p", second) == "g1"
    assert format_model_name(state, "connect4_2p.slow", second) == "connect4_2p/g1"
    assert format_model_name(state, "connect4_2p", "f" * 64) == "f" * 12
    old_row = state.models[second]
    state.models[second] = replace(old_row, generation=0)
    state.index.updaters["models"](second, old_row, state.models[second])
    assert format_model_name(state, "connect4_2p", first) == first[:12]
