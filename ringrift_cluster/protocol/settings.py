"""Cluster settings."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Raw, Struct

from ringrift_cluster.protocol.base import Requested
from statemachine.types import Id


class SettingView(Struct, frozen=True):
    """`version` 0 is a default that nobody has changed. `value` is the setting itself, not text."""

    name: str
    value: Raw
    version: int
    by: str
    at_ms: int


class SettingList(Struct, frozen=True):
    settings: list[SettingView]


class Change(Requested, frozen=True, kw_only=True):
    """`expected_version` guards against a change that came between reading and writing; -1 is whatever."""

    value: Raw
    expected_version: Annotated[int, Meta(ge=-1, le=2**53)] = -1
    by: Annotated[str, Meta(max_length=256)] = ""


class SettingRemoval(Requested, frozen=True, kw_only=True):
    """`name` is a setting controller/NAME."""

    name: Id
    by: Annotated[str, Meta(max_length=256)] = ""
