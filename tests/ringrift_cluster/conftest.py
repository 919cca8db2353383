"""Fixtures shared by the tests of the API, the command line and the node."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from executors.agent.interactive import trial
from ringrift_cluster.api import app as api
from ringrift_cluster.api.extension_parts import ExtensionParts
from ringrift_cluster.api.routing import ApiRoute
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from tests.support.extensions import EXTENSION_PARTS


@pytest.fixture
def level() -> int:
    """The feature level at which the fixtures `replica` and `voter` start.

    A test of an earlier level overrides this fixture with `@pytest.mark.parametrize("level", [RULE - 1])`.
    """
    return SUPPORTED_FEATURE_LEVEL


@pytest.fixture(autouse=True, scope="package")
def frequent_trial_polls() -> Iterator[None]:
    """Shorten the polling interval of trials, which is longer than the run time of most test programs."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(trial, "POLL_INTERVAL_S", 0.01)
        yield


@pytest.fixture(autouse=True, scope="package")
def shared_api_routes() -> Iterator[None]:
    """Share the routes among all applications, because creating the aliases takes longer than most requests."""
    list_routes = api.list_api_routes
    default_routers = api.ROUTERS
    default_routes = list_routes(EXTENSION_PARTS)

    def list_shared_routes(extensions: ExtensionParts) -> list[ApiRoute]:
        is_default = default_routers is api.ROUTERS and extensions is EXTENSION_PARTS
        return default_routes if is_default else list_routes(extensions)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(api, "list_api_routes", list_shared_routes)
        yield
