"""Requests for the secret values that only voters store."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from ringrift_cluster.protocol.writes import Post, Write
from statemachine.types import Natural, Scope, Short


class SecretValues(Struct, frozen=True):
    """Secret values."""

    #: The values by ID. An unknown ID is omitted.
    values: dict[str, str]


class SecretRequest(Write[SecretValues], frozen=True):
    """Read the values behind secret references.

    A node's token can read only the values of the programs that the node runs.
    """

    route = Post("/secrets/read", Scope.NODE, "settings", example={"ids": ["1204.0"]})

    #: The IDs of the references, as in `<secret:ID>`.
    ids: Annotated[tuple[Short, ...], Meta(max_length=100_000)]
    #: The log index at which the caller has seen the references. The node waits until it has applied that entry.
    index: Natural = 0
