"""Ranges of a parameter as people write them: 1e-5..1e-2,log or 100..900,integer or mcts|policy."""

from __future__ import annotations

import msgspec

from executors.text import numbers
from ringrift_cluster.protocol.base import as_text
from ringrift_cluster.protocol.decoding import describe_error
from ringrift_cluster.protocol.searches import Range
from statemachine.types import Dimension


def parse_range(name: str, text: str) -> Range:
    """The range of a parameter. Raises ValueError, which says how one is written."""
    if "|" in text:
        return Range(choices=tuple(text.split("|")))
    low, dots, rest = text.partition("..")
    if not dots:
        raise ValueError(f"a range is {name}=LOW..HIGH, and choices are {name}=A|B")
    high, *words = rest.split(",")
    if "," in low or any(word.strip().isdecimal() for word in words):
        # A comma begins the next word, so 0,1..0,5 would end at 0.
        raise ValueError(f"a comma begins the next word, such as log; write {name}=0.1..0.5 with points")
    given: dict[str, object] = {"low": low, "high": high}
    for word in words:
        key, equals, said = word.partition("=")
        given[key] = said if equals else True
    for key in ("low", "high", "start"):
        if isinstance(one := given.get(key), str):
            try:
                given[key] = numbers.value(one)
            except ValueError as error:
                raise ValueError(f"{key} {one!r} {error}") from error
    try:
        return msgspec.convert(given, Range, strict=False)
    except msgspec.ValidationError as error:
        raise ValueError(describe_error(error, Range)) from error


def dimension(name: str, one: Range) -> Dimension:
    """A parameter as the log has it: numbers as text."""
    return Dimension(
        name=name,
        low=as_text(one.low),
        high=as_text(one.high),
        log=one.log,
        integer=one.integer,
        start="" if one.start is None else as_text(one.start),
        choices=tuple(map(as_text, one.choices)),
    )
