"""Commands of the Raft log, with one module per resource. This module has the code that is common to all commands.

Commands are the wire format of the log. Each command is a frozen Struct that is tagged with an explicit kind.

- A kind is never removed and never changes its meaning. A new meaning needs a new, numbered kind (`work.add.2`).
- A field with a default may be appended until the kind's feature level is released. After that, a new field (even in a
  nested value) needs a new kind in `FEATURE_LEVELS`, because older releases cannot decode unknown fields.
- Values are integers and strings, so that no result depends on floating-point behaviour. The proposer determines any
  value that needs a clock or randomness.
"""

from __future__ import annotations

from functools import reduce
from operator import or_
from typing import TYPE_CHECKING, TypeVar

import msgspec
from msgspec import Struct

from statemachine import old_names
from statemachine.commands import cluster as cluster
from statemachine.commands import jobs as jobs
from statemachine.commands import peers as peers
from statemachine.commands import tokens as tokens
from statemachine.commands.artifacts import AddGames, AddModel, RemoveArtifacts
from statemachine.commands.base import MAX_COMMAND_BYTES, Base
from statemachine.commands.branches import EndBranch, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.gangs import PlaceGang, ReportMemberReady
from statemachine.commands.gauntlets import ResumeGauntlet
from statemachine.commands.jobs import ReportCheckpointProblem
from statemachine.commands.matches import VoidNodeMatches
from statemachine.commands.models import KeepModel, RecordRating, RefuseModel, ReproduceModel
from statemachine.commands.orphans import RegisterOrphan, RegisterOrphan2, ReportOrphanedStates, ReportOrphans
from statemachine.commands.peers import JoinEphemeralPeer
from statemachine.commands.plans import EndPlan, ForfeitMatch, RecordMeeting, StartPlan, StartPlan2
from statemachine.commands.populations import EndRound, StartPopulation
from statemachine.commands.searches import (
    BeginGeneration,
    ConfirmSearch,
    EndSearch,
    StartSearch,
    StartSearch2,
    TellCandidate,
)
from statemachine.commands.tokens import CreateEphemeralJoinToken, RevokeJoinToken
from statemachine.commands.work import AddWork, AddWork2, AddWork3
from statemachine.types import Id, Natural, Short

T = TypeVar("T")


class Once(Base, frozen=True, tag="once"):
    """Run a command at most once. The result is stored under the request ID until the request expires."""

    request: Id
    expires_at_ms: Natural
    command: Effect


class Signed(Base, frozen=True, tag="signed"):
    """Atomically run a command and emit an audit event that identifies the token that was used."""

    by: Short
    command: Effect | Once


if TYPE_CHECKING:
    Effect = Base
else:
    __getattr__ = old_names.module_getattr(__name__)
    #: All commands from the modules imported above, excluding the wrappers `Once` and `Signed`.
    _kinds = [
        *Base.__subclasses__(),
        *AddWork.__subclasses__(),
        StartPlan2,
        StartSearch2,
        JoinEphemeralPeer,
        RegisterOrphan2,
    ]
    Effect = reduce(or_, (kind for kind in _kinds if kind not in (Once, Signed)))
Command = Effect | Once | Signed

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Command] = msgspec.msgpack.Decoder(Command)


#: The minimum feature level of each command that was added after level 1.
FEATURE_LEVELS: dict[type[Struct], int] = {
    **dict.fromkeys((AddWork2, ResumeGauntlet, RefuseModel), 2),
    **dict.fromkeys((StartPlan, RecordMeeting, ForfeitMatch, EndPlan), 2),
    **dict.fromkeys((StartSearch, BeginGeneration, TellCandidate, EndSearch), 2),
    VoidNodeMatches: 2,
    **dict.fromkeys((KeepModel, ReproduceModel), 3),
    AddGames: 3,
    **dict.fromkeys((StartPlan2, StartSearch2, ConfirmSearch), 4),
    ReportCheckpointProblem: 4,
    **dict.fromkeys((PlaceGang, ReportMemberReady), 4),
    **dict.fromkeys((JoinEphemeralPeer, CreateEphemeralJoinToken, RevokeJoinToken), 4),
    AddModel: 4,
    **dict.fromkeys((AddWork3, RemoveArtifacts), 4),
    **dict.fromkeys((ReportOrphans, RegisterOrphan), 4),
    **dict.fromkeys((StartBranches, EndBranch, TakeOverBranch, TakeBackBranch, StartPopulation, EndRound), 3),
    RecordRating: 4,
    **dict.fromkeys((RegisterOrphan2, ReportOrphanedStates), 5),
}


def unwrap_command(command: Command) -> Effect:
    """Return the command without its `Once` and `Signed` wrappers."""
    while isinstance(command, Once | Signed):
        command = command.command
    return command


def required_feature_level(command: Command) -> int:
    """Return the feature level that the cluster needs before this command may be appended to the log."""
    effect = unwrap_command(command)
    if isinstance(effect, AddWork | StartSearch) and effect.asks_for_gang:
        return FEATURE_LEVELS[PlaceGang]
    return FEATURE_LEVELS.get(type(effect), 1)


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
    return decode_or_raise(_decoder, data)


def decode_or_raise(decoder: msgspec.msgpack.Decoder[T], data: bytes) -> T:
    """Decode bytes, raising a msgspec error for any kind of invalid input."""
    try:
        return decoder.decode(data)
    except (UnicodeDecodeError, RecursionError) as error:
        is_too_deep = isinstance(error, RecursionError)
        message = "the data is nested too deeply" if is_too_deep else f"invalid UTF-8 text: {error}"
        raise msgspec.DecodeError(message) from None


class CheckedCommand(bytes):
    """An encoded command that caches its decoded value, so that the leader decodes it only once.

    A replica accepts an instance wherever it accepts encoded commands, but msgspec requires `bytes(command)`. The
    constructor raises msgspec.MsgspecError if the command cannot be decoded.
    """

    command: Command

    def __new__(cls, data: bytes) -> CheckedCommand:
        checked = super().__new__(cls, data)
        checked.command = decode_command(data)
        return checked


def command_problem(data: bytes) -> str:
    """Return the reason that an encoded command cannot be appended to the log, or an empty string if it is valid."""
    if len(data) > MAX_COMMAND_BYTES:
        return f"the command is too large ({len(data)} bytes, limit {MAX_COMMAND_BYTES})"
    try:
        decode_command(data)
    except msgspec.MsgspecError as error:
        return str(error)
    return ""
