"""API types for cluster settings."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Raw, Struct

from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.writes import DeduplicatedWrite, Post
from statemachine.types import Id, Scope


class SettingView(Struct, frozen=True):
    """A cluster setting. `version` 0 means that it has its default. `value` is JSON, not an encoded string."""

    name: str
    value: Raw
    version: int
    #: The author of the last change.
    by: str
    #: The time of the last change.
    at_ms: int


class SettingList(Struct, frozen=True):
    """The cluster settings."""

    settings: list[SettingView]


class Change(Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A new value for a setting. `expected_version` guards against concurrent changes; -1 disables the check."""

    #: Equivalent to the `Request-Id` header. Requests with the same ID take effect at most once.
    request_id: Annotated[str, Meta(max_length=128)] = ""
    value: Raw
    expected_version: Annotated[int, Meta(ge=-1, le=2**53)] = -1
    #: The author of the change, which is recorded with it.
    by: Annotated[str, Meta(max_length=256)] = ""


class SettingChanged(Outcome, frozen=True, omit_defaults=True):
    """The result of a write to a setting."""

    #: The reasons why the value may not have the expected effect. Omitted if there are none.
    warnings: list[str] = []


class SettingRemoval(DeduplicatedWrite[Outcome], frozen=True, kw_only=True):
    """Remove a controller's setting.

    The controller then runs with its defaults. `name` has the form controller/NAME, and may be misspelled.
    """

    route = Post(
        "/settings/remove",
        Scope.ADMIN,
        "settings",
        client_method="remove_setting",
        example={"name": "controller/watch", "by": "cli"},
        example_result={"version": 0},
    )

    name: Id
    #: The author of the change, which is recorded with it.
    by: Annotated[str, Meta(max_length=256)] = ""
