"""The JSON format of heuristic weights, which are passed to a job as a file or as a parameter value.

    {"profiles": {"best": {"weights": {"centre": 1.25, "build": 0.5}}}}

The scripts of a RingRift checkout accept the same format. This module can be imported without numpy.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec import Struct

from executors.text import decoder_errors
from statemachine.errors import UNDECODABLE
from statemachine.types import Dimension

#: Name of the profile that holds the weights.
PROFILE = "best"
#: Name of the file that a weight search produces, and of the parameter that contains its text.
FILE = "weights.json"
MAX_ABS_WEIGHT = 1_000_000
#: Heuristic features and their search ranges for each known program, keyed by the suffix of the argument that
#: identifies the program. `start` is the heuristic's default weight.
SEARCH_SPACES: Mapping[str, tuple[Dimension, ...]] = {
    "executors.workloads.evaluation": (
        Dimension("centre", "0", "4", start="1"),
        Dimension("build", "0", "3", start="0"),
        Dimension("block", "0", "3", start="0"),
    ),
    "adapters}/compare_models.py": (
        Dimension("center", "0", "10", start="3"),
        Dimension("capture_value", "0", "10", start="5"),
        Dimension("adjacency", "0", "10", start="2"),
        Dimension("line_potential", "0", "10", start="1.5"),
    ),
}


class _WeightProfile(Struct):
    weights: dict[str, float]


class _WeightsFile(Struct):
    profiles: dict[str, _WeightProfile]


_decode = msgspec.json.Decoder(_WeightsFile).decode


def find_weight_search_space(argv: tuple[str, ...]) -> tuple[Dimension, ...]:
    """Return the heuristic's search space for a command line, or an empty tuple if the program is unknown."""
    return next((space for suffix, space in SEARCH_SPACES.items() if any(text.endswith(suffix) for text in argv)), ())


def encode_weights(weights: Mapping[str, str]) -> str:
    """Encode weights, given as decimal strings, as JSON. Raises ValueError."""
    profile = _WeightProfile({name: float(value) for name, value in weights.items()})
    return msgspec.json.encode(_WeightsFile({PROFILE: profile})).decode()


def decode_weights(text: bytes | str) -> dict[str, float]:
    """Decode JSON into a mapping from feature name to weight. Raises ValueError."""
    try:
        weights = _decode(text).profiles[PROFILE].weights
    except (*UNDECODABLE, KeyError) as error:
        raise ValueError(f"no valid weights: {decoder_errors.explain(error)}") from error
    if out_of_range := [name for name, value in weights.items() if not abs(value) <= MAX_ABS_WEIGHT]:
        raise ValueError(f"an out-of-range weight {out_of_range[0]!r} (expected {-MAX_ABS_WEIGHT} to {MAX_ABS_WEIGHT})")
    return weights
