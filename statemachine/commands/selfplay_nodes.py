"""Commands that exclude a node with deviating games from self-play, and readmit it."""

from __future__ import annotations

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import DEVIATING_GAMES
from statemachine.types import Natural, Ref, Scope, Short


class ExcludeFromSelfplay(BaseCommand, frozen=True, tag="selfplay.exclude"):
    """Stop giving a node the self-play of a config, and take its games after `after_ms` out of training."""

    required_level = DEVIATING_GAMES
    required_scope = Scope.ADMIN

    config: Ref
    peer: Ref
    reason: Short
    after_ms: Natural = 0


class ReadmitToSelfplay(BaseCommand, frozen=True, tag="selfplay.readmit"):
    """End a node's exclusions from self-play. `trust` also restores its games, and prevents further exclusions."""

    required_level = DEVIATING_GAMES
    required_scope = Scope.ADMIN

    peer: Ref
    trust: bool = False
