"""The connection tests serve the API of the populated cluster."""

from tests.ringrift_cluster.api.conftest import client, orders, replica, services  # noqa: F401 - fixtures
