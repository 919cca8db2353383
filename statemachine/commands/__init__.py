"""Commands of the Raft log, with one module per resource. This module has the code that is common to all commands.

Commands are the wire format of the log. Each command is a frozen Struct that is tagged with an explicit kind. It
declares its feature level and token scope (see `BaseCommand`), and its transition is decorated with `@handles`.

- A kind is never removed and never changes its meaning. A new meaning needs a new, numbered kind (`work.add.2`).
- A field that is added to a released kind, or to a value inside it, declares its level with `SinceLevel`. The command
  requires that level only if the field is set, because older releases cannot decode unknown fields.
- Values are integers and strings, so that no result depends on floating-point behaviour. The proposer determines any
  value that needs a clock or randomness.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache, reduce
from operator import or_
from typing import TYPE_CHECKING

import msgspec

# Every module of commands is imported here, so that `COMMAND_TYPES` includes its classes.
from statemachine.commands import (  # noqa: F401
    artifacts,
    branches,
    checkpoints,
    cluster,
    configs,
    deletions,
    failure_series,
    gangs,
    gauntlets,
    growth,
    jobs,
    matches,
    models,
    origins,
    orphans,
    peers,
    plans,
    populations,
    reviews,
    searches,
    selfplay_nodes,
    sweeps,
    tokens,
    trends,
    work,
)
from statemachine.commands.base import MAX_COMMAND_BYTES, BaseCommand, CommandStruct
from statemachine.commands.origins import RowOrigin
from statemachine.feature_levels import ORIGINS
from statemachine.types import Id, Natural, Short
from statemachine.versioned_structs import minimum_feature_level


class IdempotentCommand(CommandStruct, frozen=True, tag="once"):
    """Run a command at most once. The result is stored under the request ID until the request expires."""

    request: Id
    expires_at_ms: Natural
    command: Effect


class SignedCommand(CommandStruct, frozen=True, tag="signed"):
    """Atomically run a command and emit an audit event that identifies the token that was used."""

    by: Short
    command: Effect | IdempotentCommand


class AttributedCommand(CommandStruct, frozen=True, tag="attributed"):
    """Run a command, and give this origin to the work items, tests and artifacts that it creates."""

    origin: RowOrigin
    command: Effect | IdempotentCommand | SignedCommand


def _walk_subclasses(parent: type[BaseCommand]) -> Iterator[type[BaseCommand]]:
    for subclass in parent.__subclasses__():
        yield subclass
        yield from _walk_subclasses(subclass)


#: All commands except the three wrappers above. `Effect` is their union.
COMMAND_TYPES = tuple(_walk_subclasses(BaseCommand))

if TYPE_CHECKING:
    Effect = BaseCommand
else:
    Effect = reduce(or_, COMMAND_TYPES)
UnattributedCommand = Effect | IdempotentCommand | SignedCommand
Command = UnattributedCommand | AttributedCommand
_WRAPPERS = (IdempotentCommand, SignedCommand, AttributedCommand)

_encoder = msgspec.msgpack.Encoder()


@cache
def build_command_decoder() -> msgspec.msgpack.Decoder[Command]:
    """Return the decoder of commands. Building it would take a sixth of the time of a client's start."""
    return msgspec.msgpack.Decoder(Command)


def unwrap_command(command: Command) -> Effect:
    """Return the command without its wrappers."""
    while isinstance(command, _WRAPPERS):
        command = command.command
    return command


def required_feature_level(command: Command) -> int:
    """Return the feature level that the cluster needs before this command may be appended to the log."""
    effect = unwrap_command(command)
    level = max(effect.required_level, minimum_feature_level(effect))
    return max(level, ORIGINS) if isinstance(command, AttributedCommand) else level


def command_wire_name(command: Command) -> str:
    """Return the command's name in the wire format."""
    return str(command.__struct_config__.tag)


def encode_command(command: Command) -> bytes:
    """Encode a command for the log as msgpack, tagged with its kind."""
    return _encoder.encode(command)


def decode_command(data: bytes) -> Command:
    """Decode and validate one command.

    Raises msgspec.ValidationError or msgspec.DecodeError with the field's path.
    """
    return decode_msgpack_or_raise(build_command_decoder(), data)


def decode_msgpack_or_raise[T](decoder: msgspec.msgpack.Decoder[T], data: bytes) -> T:
    """Decode bytes, raising a msgspec error for any kind of invalid input."""
    try:
        return decoder.decode(data)
    except (UnicodeDecodeError, RecursionError) as error:
        is_too_deep = isinstance(error, RecursionError)
        message = "the data is nested too deeply" if is_too_deep else f"invalid UTF-8 text: {error}"
        raise msgspec.DecodeError(message) from None


class ValidatedCommandBytes(bytes):
    """An encoded command that caches its decoded value, so that the leader decodes it only once.

    A replica accepts an instance wherever it accepts encoded commands, but msgspec requires `bytes(command)`. The
    constructor raises msgspec.MsgspecError if the command cannot be decoded.
    """

    command: Command

    def __new__(cls, data: bytes) -> ValidatedCommandBytes:
        checked = super().__new__(cls, data)
        checked.command = decode_command(data)
        return checked


def explain_invalid_command(data: bytes) -> str:
    """Return the reason that an encoded command cannot be appended to the log, or an empty string if it is valid."""
    if len(data) > MAX_COMMAND_BYTES:
        return f"the command is too large ({len(data)} bytes, limit {MAX_COMMAND_BYTES})"
    try:
        decode_command(data)
    except msgspec.MsgspecError as error:
        return str(error)
    return ""
