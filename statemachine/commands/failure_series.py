"""The command that repeats the items that have failed in a row on one node."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.feature_levels import FAILURE_SERIES
from statemachine.types import Ref, Scope

MAX_REPEATED_ITEMS = 500


class RepeatElsewhere(BaseCommand, frozen=True, tag="work.repeat_elsewhere"):
    """Queue items of one work type and config again, because the node on which they have failed may be the cause."""

    required_level = FAILURE_SERIES
    required_scope = Scope.ADMIN

    peer: Ref
    items: Annotated[tuple[Ref, ...], Meta(min_length=1, max_length=MAX_REPEATED_ITEMS)]
