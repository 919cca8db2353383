"""A pytest plugin that isolates the whole run, including collection, and fails a test that uses a default port."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.isolation.environment import isolate_environment, take_port_violations

PORT_LOG = pytest.StashKey[Path]()


def pytest_configure(config: pytest.Config) -> None:
    stack = ExitStack()
    config.add_cleanup(stack.close)
    config.stash[PORT_LOG] = stack.enter_context(isolate_environment())


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None]:
    yield
    if violations := take_port_violations(item.config.stash[PORT_LOG]):
        pytest.fail(violations, pytrace=False)
