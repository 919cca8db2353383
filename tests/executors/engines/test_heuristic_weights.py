"""Weights of a heuristic as text, and which programs are given them."""

from __future__ import annotations

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from executors.engines.heuristic_weights import MAX_ABS_WEIGHT, decode_weights, encode_weights, find_weight_search_space
from executors.engines.modes import get_heuristic_weight_arguments

SELFPLAY = ("{python}", "-m", "executors.workloads.selfplay")


@pytest.mark.system
@given(st.dictionaries(st.text(max_size=20), st.floats(-MAX_ABS_WEIGHT, MAX_ABS_WEIGHT), max_size=8))
def test_weights_are_read_as_they_were_written(weights: dict[str, float]) -> None:
    assert decode_weights(encode_weights({name: repr(value) for name, value in weights.items()})) == weights


@given(st.binary(max_size=60) | st.text(max_size=60) | st.just('{"profiles":{"best":{"weights":{"a":1e7}}}}'))
def test_anything_else_is_refused_with_one_error(text: bytes | str) -> None:
    with contextlib.suppress(ValueError):
        pytest.fail(f"{decode_weights(text)} was read from {text!r}")


@pytest.mark.parametrize(
    ("argv", "params", "given_them"),
    [
        (SELFPLAY, {"engine": "heuristic"}, True),
        (SELFPLAY, {"engine": "heuristic-only"}, True),
        (SELFPLAY, {"engine": "diverse"}, True),
        (SELFPLAY, {"engine": "gumbel-mcts"}, False),
        (("python", "scripts/run_gpu_selfplay.py"), {"engine": "heuristic"}, True),
        (("python", "scripts/run_gpu_selfplay.py"), {"engine": "random"}, False),
        (("python", "scripts/run_self_play_soak.py"), {"engine": "heuristic"}, False),
        (("python", "my/selfplay.py"), {"engine": "heuristic"}, False),
    ],
)
def test_a_known_program_is_given_weights_where_it_plays_with_them(
    argv: tuple[str, ...], params: dict[str, str], given_them: bool
) -> None:
    assert bool(get_heuristic_weight_arguments(argv, params)) is given_them


def test_the_weights_of_known_programs_begin_where_their_heuristic_is() -> None:
    for program in ("executors.workloads.evaluation", "{adapters}/compare_models.py"):
        space = find_weight_search_space(("python", program))
        assert len(space) >= 3
        assert all(float(one.low) <= float(one.start) < float(one.high) for one in space)
    assert find_weight_search_space(("python", "match.py")) == ()
