"""The rules are tested through the API, with its fixtures."""

from tests.ringrift_cluster.api.conftest import *  # noqa: F403
