"""Commands of the replicated log, in a file a noun; here is what holds for any of them.

They are the wire format of the log: one frozen Struct a command, tagged with an explicit kind.

- Kinds are only added and never change their meaning; a new meaning is a new kind with a number (`work.add.2`).
- A field may be appended with a default until the level of its kind is released. After that a new field, also of a
  nested value, is a new kind in `FEATURE_LEVELS`: a replica of an older release cannot read an unknown field.
- Values are integers and text: nothing may depend on a machine's floating point. What needs a clock or randomness is
  decided by the proposer.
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
from statemachine.commands.artifacts import AddGames, RemoveArtifacts
from statemachine.commands.base import MAX_COMMAND_BYTES, Base
from statemachine.commands.branches import EndBranch, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.gauntlets import ResumeGauntlet
from statemachine.commands.jobs import ReportCheckpointProblem
from statemachine.commands.matches import VoidNodeMatches
from statemachine.commands.models import KeepModel, RecordRating, RefuseModel, ReproduceModel
from statemachine.commands.orphans import RegisterOrphan, ReportOrphans
from statemachine.commands.plans import EndPlan, ForfeitMatch, RecordMeeting, StartPlan
from statemachine.commands.populations import EndRound, StartPopulation
from statemachine.commands.searches import BeginGeneration, EndSearch, StartSearch, TellCandidate
from statemachine.commands.work import AddWork, AddWork2, AddWork3
from statemachine.types import Id, Natural, Short

T = TypeVar("T")


class Once(Base, frozen=True, tag="once"):
    """Run a command at most once: its result is remembered under the request id until the expiry."""

    request: Id
    expires_at_ms: Natural
    command: Effect


class Signed(Base, frozen=True, tag="signed"):
    """Run a command and emit an event that names the token it came with, in one step."""

    by: Short
    command: Effect | Once


if TYPE_CHECKING:
    Effect = Base
else:
    __getattr__ = old_names.names_of(__name__)
    #: all commands but the two that carry one: those of all files that are imported above
    _kinds = [*Base.__subclasses__(), *AddWork.__subclasses__()]
    Effect = reduce(or_, (kind for kind in _kinds if kind not in (Once, Signed)))
Command = Effect | Once | Signed

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Command] = msgspec.msgpack.Decoder(Command)


#: commands that came after level 1, and the feature level that lets them into the log
FEATURE_LEVELS: dict[type[Struct], int] = {
    **dict.fromkeys((AddWork2, ResumeGauntlet, RefuseModel), 2),
    **dict.fromkeys((StartPlan, RecordMeeting, ForfeitMatch, EndPlan), 2),
    **dict.fromkeys((StartSearch, BeginGeneration, TellCandidate, EndSearch), 2),
    VoidNodeMatches: 2,
    **dict.fromkeys((KeepModel, ReproduceModel), 3),
    AddGames: 3,
    ReportCheckpointProblem: 4,
    **dict.fromkeys((AddWork3, RemoveArtifacts), 4),
    **dict.fromkeys((ReportOrphans, RegisterOrphan), 4),
    **dict.fromkeys((StartBranches, EndBranch, TakeOverBranch, TakeBackBranch, StartPopulation, EndRound), 3),
    RecordRating: 4,
}


def effect_of(command: Command) -> Effect:
    """The command without `Once` and `Signed`."""
    while isinstance(command, Once | Signed):
        command = command.command
    return command


def level_of(command: Command) -> int:
    """The feature level the cluster must have before this command may be in its log."""
    return FEATURE_LEVELS.get(type(effect_of(command)), 1)


def kind_of(command: Command) -> str:
    """The command's name on the wire."""
    return str(command.__struct_config__.tag)


def encode_command(command: Command) -> bytes:
    """Encode for the log (msgpack, tagged by kind)."""
    return _encoder.encode(command)


def decode_command(data: bytes) -> Command:
    """Decode and validate one command.

    Raises msgspec.ValidationError or msgspec.DecodeError with the field's path.
    """
    return decoded(_decoder, data)


def decoded(decoder: msgspec.msgpack.Decoder[T], data: bytes) -> T:
    """Decode; whatever is wrong with the bytes is raised as one of msgspec's errors."""
    try:
        return decoder.decode(data)
    except (UnicodeDecodeError, RecursionError) as error:
        deep = isinstance(error, RecursionError)
        raise msgspec.DecodeError("nested too deeply" if deep else f"text that is not UTF-8: {error}") from None


class CheckedCommand(bytes):
    """An encoded command with its decoded value, so that the leader decodes it once and not at every step.

    A replica takes one wherever it takes encoded commands; to msgspec it must be given as `bytes(command)`.
    Raises msgspec.MsgspecError when the log could not be read with it.
    """

    command: Command

    def __new__(cls, data: bytes) -> CheckedCommand:
        checked = super().__new__(cls, data)
        checked.command = decode_command(data)
        return checked


def command_problem(data: bytes) -> str:
    """Why the log could not take an encoded command; empty when it can."""
    if len(data) > MAX_COMMAND_BYTES:
        return f"it has {len(data)} bytes, the limit is {MAX_COMMAND_BYTES}"
    try:
        decode_command(data)
    except msgspec.MsgspecError as error:
        return str(error)
    return ""
