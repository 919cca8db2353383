"""The interface through which fleet operations connect to the cluster."""

from __future__ import annotations

from contextlib import AbstractContextManager
from pathlib import Path
from typing import Protocol

from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.client.defaults import SavedClusterDirectory


class ClusterAccess(Protocol):
    """The address of a cluster and the operator's credentials for it."""

    @property
    def client(self) -> Client:
        """A client that stays open until the operation ends."""
        ...

    @property
    def saved_cluster(self) -> SavedClusterDirectory | None:
        """The operator's directory for this cluster, if `fleet create` wrote one."""
        ...

    @property
    def ca_certificate_path(self) -> Path | None:
        """The cluster's CA certificate file, or None if the cluster does not use TLS."""
        ...

    def connect(self, *, retry_s: float | None = None) -> AbstractContextManager[Client]:
        """Open another client, which retries failed requests for `retry_s` seconds."""
        ...

    def with_token(self, token: str) -> ClusterAccess:
        """Return access to the same cluster with another token."""
        ...

    def with_addresses(self, api: str) -> ClusterAccess:
        """Return access to the same cluster at other addresses, which are separated by commas."""
        ...

    def describe_client_error(self, error: ClientError) -> str:
        """Return the message of an error, with a hint on which option to check."""
        ...
