"""A pytest plugin that decides which tests run: long tests only in their make target, and no silent skips in CI."""

from __future__ import annotations

import os
from collections.abc import Generator

import pytest

#: A skip whose reason starts with this prefix concerns the platform or privileges, which CI cannot install.
UNSUPPORTED = "unsupported here: "


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", metavar="TARGET", help="run only the tests marked long(TARGET); `all` runs every one")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "long(target): runs in `make TARGET` instead of `make test`")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    requested = config.getoption("--long")
    selected, deselected = [], []
    for item in items:
        marker = item.get_closest_marker("long")
        is_selected = requested in (marker.args[0], "all") if marker else requested is None
        (selected if is_selected else deselected).append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    _fail_skip_in_ci(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    _fail_skip_in_ci(report)
    return report


def _fail_skip_in_ci(report: pytest.TestReport | pytest.CollectReport) -> None:
    if os.environ.get("CI") == "true" and report.skipped and isinstance(report.longrepr, tuple):
        reason = report.longrepr[2].removeprefix("Skipped: ")
        if not reason.startswith(UNSUPPORTED):
            report.outcome = "failed"
            report.longrepr = f"{reason}; with CI=true a missing tool is a failure, so add it to .ci/run"
