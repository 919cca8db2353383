"""Commands for network growth: a branch that trains a larger network for a config whose promotions have stalled."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import NETWORK_GROWTH
from statemachine.types import Digest, Id, NamePart, Natural, Scope, Value


class NetworkSize(Value, frozen=True):
    """The values of the parameters `channels` and `blocks` of a config's `initial` stage."""

    channels: Annotated[int, Meta(ge=1, le=512)]
    blocks: Annotated[int, Meta(ge=0, le=64)]

    def __str__(self) -> str:
        return f"{self.channels} channels, {self.blocks} {'block' if self.blocks == 1 else 'blocks'}"


class GrowthStep(Value, frozen=True):
    """The size of a config's network when a growth attempt started, and the size that the attempt trains."""

    smaller: NetworkSize
    larger: NetworkSize


class StartGrowth(BaseCommand, frozen=True, tag="growth.start"):
    """Start a branch that trains a larger network on the games of its parent config."""

    required_level = NETWORK_GROWTH
    required_scope = Scope.ADMIN

    branch: NamePart
    parent: NamePart
    #: The champion that no candidate has beaten. The command is refused if the parent has another champion by now.
    champion: Digest
    step: GrowthStep
    #: The machine time after which the attempt ends.
    machine_ms: Natural


class SwitchNetwork(BaseCommand, frozen=True, tag="growth.switch"):
    """Make the network of a growth attempt the champion of the parent config, after it has won at equal time."""

    required_level = NETWORK_GROWTH
    required_scope = Scope.ADMIN

    #: The equal-time test that accepted the network.
    gauntlet: Id
