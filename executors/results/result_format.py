"""The format of result.json, in which a program reports its counts, metrics and outputs."""

from __future__ import annotations

from pathlib import PurePosixPath
from typing import Annotated

from msgspec import Meta, Struct

from executors.text import lenient_json
from statemachine.errors import UNDECODABLE
from statemachine.types import Count, Counts, Id, Short, Tally

MAX_METRICS = 128


class ResultOutput(Struct, frozen=True, forbid_unknown_fields=True):
    """A file under out/ that the job wants to publish."""

    path: Annotated[str, Meta(min_length=1, max_length=256)]
    kind: Id
    counts: Counts = {}


class ResultFile(Struct, frozen=True):
    """The contents of result.json. Unknown fields are ignored."""

    counts: Counts = {}
    metrics: Annotated[dict[Short, str | int | float | bool | None], Meta(max_length=MAX_METRICS)] = {}
    outputs: Annotated[tuple[ResultOutput, ...], Meta(max_length=1024)] = ()
    stopped: bool = False
    tally: Annotated[tuple[Tally, ...], Meta(max_length=16)] = ()
    histogram: Annotated[tuple[Count, ...], Meta(max_length=65)] = ()


#: Created at import, because the process crashes if threads first use a msgspec type concurrently (see
#: `initialize_msgspec_types`).
decode_result = lenient_json.create_lenient_decoder(ResultFile)


class NoUsableResult(Exception):  # noqa: N818
    """A job produced no usable result. The message gives the reason."""


def declares_stop(result: bytes) -> bool:
    """Return whether a result.json is readable and has `"stopped": true`."""
    try:
        return decode_result(result).stopped
    except UNDECODABLE:
        return False


def is_inside_out_dir(path: str) -> bool:
    """Return whether an output's path stays inside out/."""
    pure = PurePosixPath(path)
    return not pure.is_absolute() and ".." not in pure.parts and str(pure) not in ("", ".")
