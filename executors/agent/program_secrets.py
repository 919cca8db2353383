"""Gives a program the values of its environment variables, which the cluster state contains only as references."""

from __future__ import annotations

from collections.abc import Mapping

from statemachine.replica import Replica, caller_authorization
from statemachine.secret_values import find_secret_ids, parse_reference, resolve_reference

#: Each command of a sweep can have values of its own.
MAX_CACHED_VALUES = 1_000


class UnknownSecretError(Exception):
    """A variable refers to a value that the voters do not have."""


class ProgramSecrets:
    """Reads secret values from a voter. They are cached in memory, so that a job's start needs no further request."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._cached_values: dict[str, str] = {}

    async def resolve_variables(self, variables: Mapping[str, str]) -> dict[str, str]:
        """Return the variables with their values. Raises ReplicaError or UnknownSecretError."""
        ids = find_secret_ids(variables.values())
        values = {secret_id: self._cached_values[secret_id] for secret_id in ids & self._cached_values.keys()}
        if missing_ids := ids - values.keys():
            # An interactive stage starts within a user's request, whose token may not read secrets.
            context_token = caller_authorization.set("")
            try:
                values |= await self._replica.read_secrets(missing_ids)
            finally:
                caller_authorization.reset(context_token)
            if len(self._cached_values) > MAX_CACHED_VALUES:
                self._cached_values.clear()
            self._cached_values |= values
        for name, text in variables.items():
            if parse_reference(text) not in ("", *values):
                raise UnknownSecretError(f"the cluster has no value for the variable {name} ({text}); set it again")
        return {name: resolve_reference(text, values) for name, text in variables.items()}
