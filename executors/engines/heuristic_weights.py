"""The weights of a heuristic, as programs read them: JSON, in a file or as a parameter itself.

    {"profiles": {"best": {"weights": {"centre": 1.25, "build": 0.5}}}}

It is the form that the scripts of a RingRift checkout take. Importable without numpy.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec import Struct

from statemachine.errors import UNDECODABLE
from statemachine.types import Dimension

#: the name of the weights in a file
PROFILE = "best"
#: the file that a search leaves, and the parameter with its text
FILE = "weights.json"
MOST = 1_000_000
#: what the heuristics of known programs weigh, by the end of the argument that names the program, and where a search
#: looks for better weights. `start` is what the heuristic plays with by itself
KNOWN: Mapping[str, tuple[Dimension, ...]] = {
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


class _Profile(Struct):
    weights: dict[str, float]


class _File(Struct):
    profiles: dict[str, _Profile]


_decode = msgspec.json.Decoder(_File).decode


def known(argv: tuple[str, ...]) -> tuple[Dimension, ...]:
    """What the heuristic of a program weighs, by its command line; nothing of an unknown program."""
    return next((space for end, space in KNOWN.items() if any(text.endswith(end) for text in argv)), ())


def encode(weights: Mapping[str, str]) -> str:
    """The text of weights that are given as decimals. Raises ValueError."""
    profile = _Profile({name: float(value) for name, value in weights.items()})
    return msgspec.json.encode(_File({PROFILE: profile})).decode()


def decode(text: bytes | str) -> dict[str, float]:
    """Weights by their names. Raises ValueError."""
    try:
        weights = _decode(text).profiles[PROFILE].weights
    except (*UNDECODABLE, KeyError) as error:
        raise ValueError(f"no weights: {error}") from error
    if wrong := [name for name, value in weights.items() if not abs(value) <= MOST]:
        raise ValueError(f"the weight {wrong[0]!r}, which is not between {-MOST} and {MOST}")
    return weights
