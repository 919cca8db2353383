"""What the optimizer of a search is asked, and what it answers: texts in the parameters and metrics of a work item."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypeVar

import msgspec
from msgspec import Struct

from statemachine.commands.searches import StartSearch

T = TypeVar("T", bound=Struct)

#: characters of one parameter or metric
PIECE = 4_000


class Question(Struct, frozen=True):
    """Asks for the candidates of a generation, given the values of the one before."""

    search: StartSearch
    generation: int
    #: empty for the first generation
    optimizer: str = ""
    values: tuple[str, ...] = ()


class Candidates(Struct, frozen=True):
    candidates: tuple[tuple[str, ...], ...]
    optimizer: str
    #: the optimizer expects no better values
    over: bool = False


def split(value: Struct) -> dict[str, str]:
    """A message in pieces that fit into parameters or metrics."""
    text = msgspec.json.encode(value).decode()
    return {f"part-{at // PIECE:03}": text[at : at + PIECE] for at in range(0, len(text), PIECE)}


def join(pieces: Mapping[str, str], kind: type[T]) -> T:
    """The message of these pieces. Raises msgspec.MsgspecError."""
    text = "".join(text for name, text in sorted(pieces.items()) if name.startswith("part-"))
    try:
        return msgspec.json.decode(text, type=kind)
    except RecursionError:
        raise msgspec.DecodeError("JSON is nested too deeply") from None
