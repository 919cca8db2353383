"""Requests to and responses from a parameter search's optimizer, encoded in work item parameters and metrics."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from msgspec import Struct

from statemachine.commands.searches import StartOptionSearch, StartSearch

#: Maximum number of characters in one parameter or metric.
CHUNK_CHARS = 4_000


class CandidatesRequest(Struct, frozen=True):
    """A request for the candidates of a search generation, given the objective values of the previous generation."""

    search: StartSearch | StartOptionSearch
    generation: int
    #: The serialized optimizer state. Empty for the first generation.
    optimizer: str = ""
    values: tuple[str, ...] = ()


class CandidatesResponse(Struct, frozen=True):
    candidates: tuple[tuple[str, ...], ...]
    optimizer: str
    #: True if the optimizer expects no further improvement.
    over: bool = False
    #: The center of the distribution from which the candidates were drawn, which estimates the optimum. A stored
    #: result of an earlier release can lack this field.
    mean: tuple[str, ...] = ()


def encode_message_chunks(value: Struct) -> dict[str, str]:
    """Encode a message as chunks that each fit into a parameter or metric."""
    text = msgspec.json.encode(value).decode()
    return {
        f"part-{offset // CHUNK_CHARS:03}": text[offset : offset + CHUNK_CHARS]
        for offset in range(0, len(text), CHUNK_CHARS)
    }


def decode_message_chunks[T: Struct](chunks: Mapping[str, str], kind: type[T]) -> T:
    """Decode a message from its chunks. Raises msgspec.MsgspecError."""
    text = "".join(text for name, text in sorted(chunks.items()) if name.startswith("part-"))
    try:
        return msgspec.json.decode(text, type=kind)
    except RecursionError:
        raise msgspec.DecodeError("JSON is nested too deeply") from None
