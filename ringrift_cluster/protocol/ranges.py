"""Parses parameter ranges such as `1e-5..1e-2,log`, `100..900,integer` or `mcts|policy`."""

from __future__ import annotations

import msgspec

from executors.text import numbers
from ringrift_cluster.protocol.base import param_to_string
from ringrift_cluster.protocol.decoding import describe_error
from ringrift_cluster.protocol.searches import Range
from statemachine.types import Dimension


def parse_range(name: str, text: str) -> Range:
    """Parse the range of the parameter `name`. Raises ValueError, with the expected syntax, if it is invalid."""
    if "|" in text:
        return Range(choices=tuple(text.split("|")))
    low, dots, rest = text.partition("..")
    if not dots:
        raise ValueError(f"expected a range such as {name}=LOW..HIGH, or choices such as {name}=A|B")
    high, *options = rest.split(",")
    if "," in low or any(option.strip().isdecimal() for option in options):
        # A comma starts an option, so `0,1..0,5` would be read as a range that ends at 0.
        raise ValueError(f"commas separate options such as log; use decimal points, as in {name}=0.1..0.5")
    fields: dict[str, object] = {"low": low, "high": high}
    for option in options:
        key, equals, option_value = option.partition("=")
        fields[key] = option_value if equals else True
    for key in ("low", "high", "start"):
        if isinstance(bound := fields.get(key), str):
            try:
                fields[key] = numbers.parse_finite_number(bound)
            except ValueError as error:
                raise ValueError(f"{key} {bound!r} {error}") from error
    try:
        return msgspec.convert(fields, Range, strict=False)
    except msgspec.ValidationError as error:
        raise ValueError(describe_error(error, Range, root="")) from error


def range_to_dimension(name: str, value_range: Range) -> Dimension:
    """Convert a range to the Dimension that the cluster state stores, in which numbers are strings."""
    return Dimension(
        name=name,
        low=param_to_string(value_range.low),
        high=param_to_string(value_range.high),
        log=value_range.log,
        integer=value_range.integer,
        start="" if value_range.start is None else param_to_string(value_range.start),
        choices=tuple(map(param_to_string, value_range.choices)),
    )
