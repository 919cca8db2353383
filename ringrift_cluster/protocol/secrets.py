"""Requests for the secret values that only voters store."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from statemachine.types import Natural, Short

SECRETS_PATH = "/secrets/read"


class SecretRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """The secret values to read."""

    #: The IDs of the references, as in `<secret:ID>`.
    ids: Annotated[tuple[Short, ...], Meta(max_length=100_000)]
    #: The log index at which the caller has seen the references. The node waits until it has applied that entry.
    index: Natural = 0


class SecretValues(Struct, frozen=True):
    """Secret values."""

    #: The values by ID. An unknown ID is omitted.
    values: dict[str, str]
