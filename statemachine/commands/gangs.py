"""Commands for gangs: work items that run on several nodes at the same time."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import GANGS
from statemachine.types import HEX_OR_NOTHING, MAX_GANG_NODES, Id, Natural, Ref, Scope, Short, Value


class MemberPlacement(Value, frozen=True):
    """The node and GPUs of one gang member."""

    peer: Ref
    incarnation: Natural
    gpus: Annotated[tuple[Id, ...], Meta(max_length=16)] = ()


class PlaceGang(BaseCommand, frozen=True, tag="gang.place"):
    """Assign a pending item to all of its nodes, or to none if any placement is invalid."""

    required_level = GANGS
    required_scope = Scope.ADMIN

    work: Ref
    #: The members, in the order of their ranks.
    members: Annotated[tuple[MemberPlacement, ...], Meta(min_length=2, max_length=MAX_GANG_NODES)]
    reason: Short = ""


class ReportMemberReady(BaseCommand, frozen=True, tag="gang.ready"):
    """Report that a gang member has its inputs and waits at the start barrier. Only the first report has an effect."""

    required_level = GANGS
    required_scope = Scope.NODE

    job: Ref
    fence: Natural
    #: The digest of the checkpoint that the member restored, or empty if it starts from the beginning.
    checkpoint: Annotated[str, Meta(pattern=HEX_OR_NOTHING)] = ""
    #: The IP address and a free port for the rendezvous. Rank 0 must send them.
    address: Annotated[str, Meta(pattern=r"^[0-9A-Fa-f.:]{0,45}$(?!\n)")] = ""
    port: Annotated[int, Meta(ge=0, le=65_535)] = 0
