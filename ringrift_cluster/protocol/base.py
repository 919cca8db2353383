"""Base types for API requests and responses. The client library imports them, so they must not need the server."""

from __future__ import annotations

from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from statemachine.replica import Consistency
from statemachine.types import PlayerCount, Short

MAX_PAGE_SIZE = 1_000
#: The `limit` with which the client reads every page of a list.
ALL_ROWS = 1_000_000_000


def to_plain_data(value: Any) -> Any:
    """Convert a value to plain data by encoding and decoding it as JSON."""
    return msgspec.json.decode(msgspec.json.encode(value))


def build_struct_from_attributes[T: Struct](kind: type[T], *sources: object, **others: Any) -> T:
    """Build a Struct from `others`, copying each remaining field from the first source that has that attribute."""
    fields = (name for name in kind.__struct_fields__ if name not in others)
    return kind(
        **{name: getattr(next(source for source in sources if hasattr(source, name)), name) for name in fields},
        **others,
    )


class View(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The query parameters that every read accepts."""

    consistency: Annotated[
        Consistency,
        Meta(
            description="`local`: read this node's applied state; `fresh`: read state at most a few seconds old; "
            "`linearizable`: include every write that was acknowledged before the read."
        ),
    ] = Consistency.LOCAL
    index: Annotated[int, Meta(ge=0, le=2**62, description="Minimum applied Raft log index of the state to read.")] = 0
    wait: Annotated[
        float, Meta(ge=0, le=60, description="Seconds to wait for `index` before responding with 503 `stale`.")
    ] = 0.0


class Page(View, frozen=True, kw_only=True):
    """The query parameters of a read that returns a list."""

    limit: Annotated[int, Meta(ge=1, le=MAX_PAGE_SIZE, description="Maximum number of results per page.")] = 100


class Cursor(Page, frozen=True, kw_only=True):
    """The query parameters of a paginated read, which returns the newest records first."""

    after: Annotated[str, Meta(max_length=160, description="The `next` value of the previous page.")] = ""


class Outcome(Struct, frozen=True):
    """The result of a command, and the Raft log index at which it was applied."""

    #: The value that the command returned. Its form depends on the endpoint.
    result: Any
    index: int


class Settled(Struct, frozen=True, omit_defaults=True):
    """The outcome of one command in a batch: its result, or an error code and message if it was rejected."""

    result: Any = None
    code: str = ""
    detail: str = ""


class Outcomes(Struct, frozen=True):
    """One result per command, in request order."""

    results: list[Settled]
    #: Number of commands that were rejected.
    rejected: int
    index: int


class GameConfigSelector(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Identifies a config, either by name or by board type and number of players."""

    config: Annotated[str, Meta(max_length=64)] = ""
    #: The board, such as `hex8`. With `num_players`, it is an alternative to `config`.
    board_type: Annotated[str, Meta(max_length=56)] = ""
    #: The number of players, if `board_type` is given.
    num_players: PlayerCount = 2

    @property
    def key(self) -> str:
        return self.config or (f"{self.board_type}_{self.num_players}p" if self.board_type else "")


Scalar = str | int | float | bool


Seconds = Annotated[float, Meta(ge=0, le=10**9)]


#: A config, given as its key or as an object with the board type and number of players.
Config = str | dict[Short, Scalar]


def param_to_string(value: Scalar) -> str:
    """Convert a parameter to its stored string form. Numbers use the shortest representation that round-trips."""
    if isinstance(value, str):
        return value
    return ("false", "true")[value] if isinstance(value, bool) else repr(value)
