"""Fixtures shared by the tests of the API, the command line and the node."""

from __future__ import annotations

import pytest

from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL


@pytest.fixture
def level() -> int:
    """The feature level at which the fixtures `replica` and `voter` start.

    A test of an earlier level overrides this fixture with `@pytest.mark.parametrize("level", [RULE - 1])`.
    """
    return SUPPORTED_FEATURE_LEVEL
