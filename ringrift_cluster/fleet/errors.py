"""The errors that abort a fleet operation. A failure of one machine, `ssh.MachineFailed`, does not abort it."""

from __future__ import annotations

from ringrift_cluster.errors import InvalidInputError


class FleetError(Exception):
    """A fleet operation cannot continue. The message tells the operator what to do."""


class InvalidFleetInputError(FleetError, InvalidInputError):
    """An argument or one of the operator's files is invalid or unusable."""

    @classmethod
    def from_error(cls, error: Exception) -> InvalidFleetInputError:
        """Return an error with the message of another error, ending in one period."""
        return cls(f"{str(error).rstrip('.')}.")


class OperationAbortedError(FleetError):
    """A safety check refused the operation, or one of its required steps failed."""


class VotersUnreachableError(FleetError):
    """The operation needs the cluster, but no voter responds."""
