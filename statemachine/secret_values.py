"""Secret values, which only voters store, and the references that stand for them in the replicated state.

The values of environment variables and the arguments of the provider command are secret. A reference has the form
`<secret:ID>`. In a template, the placeholders of the value follow it, because every node checks and fills those.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from msgspec import Struct

REFERENCE_PREFIX = "<secret:"
#: A shorter value, such as `1` or `true`, is not a key, and occurs in error messages by chance.
MIN_MASKED_CHARS = 8
_REFERENCE = re.compile(rf"{REFERENCE_PREFIX}([0-9]{{1,20}}\.[0-9]{{1,20}})>")


class Secret(Struct, frozen=True, gc=False):
    """A secret value in a voter's snapshot."""

    id: str
    value: str


class SecretStore:
    """The secret values of a voter. They are not a table, so no digest, dump or query of the tables includes them."""

    def __init__(self, secrets: Iterable[Secret] = ()) -> None:
        self._values = {secret.id: secret.value for secret in secrets}
        self._ids = {value: secret_id for secret_id, value in self._values.items()}

    def __len__(self) -> int:
        return len(self._values)

    def add_value(self, value: str, log_index: int) -> str:
        """Store a value and return its reference.

        Equal values have equal references, so that all replicas can compare settings. The ID reveals nothing else.
        """
        secret_id = self._ids.setdefault(value, f"{log_index}.{len(self._values)}")
        self._values[secret_id] = value
        return f"{REFERENCE_PREFIX}{secret_id}>"

    def get_values(self, ids: Iterable[str]) -> dict[str, str]:
        """Return the values by ID, omitting unknown IDs."""
        return {secret_id: self._values[secret_id] for secret_id in ids if secret_id in self._values}

    def list_secrets(self) -> list[Secret]:
        return [Secret(secret_id, value) for secret_id, value in self._values.items()]

    def keep_only(self, ids: Collection[str]) -> None:
        self._values = {secret_id: value for secret_id, value in self._values.items() if secret_id in ids}
        self._ids = {value: secret_id for secret_id, value in self._values.items()}


def parse_reference(text: str) -> str:
    """Return the ID of the secret that a text stands for, or an empty string if the text is an ordinary value."""
    match = _REFERENCE.match(text)
    return match[1] if match else ""


def find_secret_ids(texts: Iterable[str]) -> set[str]:
    """Return the IDs of all references in these values or JSON documents."""
    return {secret_id for text in texts for secret_id in _REFERENCE.findall(text)}


def resolve_reference(text: str, values: Mapping[str, str]) -> str:
    """Return the value that a reference stands for. Return an ordinary value or an unknown reference unchanged."""
    return values.get(parse_reference(text), text)


def replace_secret_fields(data: Any, convert: Callable[[str], str]) -> None:
    """In a decoded JSON object, replace each variable's value and each argument of the provider command."""
    variables, provider = data.get("env"), data.get("provider")
    if isinstance(variables, dict):
        # Sorted, because the order in which new values are stored determines their IDs.
        data["env"] = variables | {name: convert(text) for name, text in sorted(variables.items()) if type(text) is str}
    if isinstance(provider, list):
        data["provider"] = [convert(text) if type(text) is str else text for text in provider]
