"""The tests of the extensions' routes use the API fixtures of the core."""

from tests.ringrift_cluster.api.conftest import auth_client, client, guarded, orders, replica, services, works_here

__all__ = ["auth_client", "client", "guarded", "orders", "replica", "services", "works_here"]
