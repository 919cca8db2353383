"""A pytest plugin that decides which make target runs each test, and when a skipped test counts as failed."""

from __future__ import annotations

import os
from collections.abc import Generator
from pathlib import Path

import pytest

#: A skip whose reason starts with this prefix concerns the platform or privileges, which CI cannot install.
UNSUPPORTED = "unsupported here: "
#: If this variable is set, every skip is a failure. The release check sets it.
NO_SKIPS_VARIABLE = "RINGRIFT_TEST_NO_SKIPS"
#: The number of examples for each case of `make test-fuzz`.
FUZZ_EXAMPLES = int(os.environ.get("RINGRIFT_FUZZ_EXAMPLES", "100"))
MARKERS = (
    "long(target): runs in `make TARGET` instead of `make test`",
    "system: runs in `make test-system` instead of `make test`, as the tests in tests/system do",
    "smoke: a system test that also runs in `make test`",
)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", metavar="TARGET", help="run only the tests marked long(TARGET); `all` runs every one")
    parser.addoption("--suite", choices=("test", "test-system"), help="run only the tests of this make target")


def pytest_configure(config: pytest.Config) -> None:
    for marker in MARKERS:
        config.addinivalue_line("markers", marker)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Save `make test` the import of system tests that it would deselect."""
    is_system_file = collection_path.match("test_*.py") and _is_in_system_directory(collection_path, config)
    if config.getoption("--suite") == "test" and is_system_file and b"mark.smoke" not in collection_path.read_bytes():
        return True
    return None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    selected, deselected = [], []
    for item in items:
        (selected if _is_selected(item) else deselected).append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected


def _is_selected(item: pytest.Item) -> bool:
    long_target = item.config.getoption("--long")
    if marker := item.get_closest_marker("long"):
        return long_target in (marker.args[0], "all")
    if long_target:
        return False
    is_system_test = bool(item.get_closest_marker("system")) or _is_in_system_directory(item.path, item.config)
    match item.config.getoption("--suite"):
        case "test":
            return not is_system_test or bool(item.get_closest_marker("smoke"))
        case "test-system":
            return is_system_test
    return True


def _is_in_system_directory(path: Path, config: pytest.Config) -> bool:
    return str(path).startswith(f"{config.rootpath}/tests/system/")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    _fail_forbidden_skip(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    _fail_forbidden_skip(report)
    return report


def _fail_forbidden_skip(report: pytest.TestReport | pytest.CollectReport) -> None:
    if not report.skipped or not isinstance(report.longrepr, tuple):
        return
    reason = report.longrepr[2].removeprefix("Skipped: ")
    if os.environ.get(NO_SKIPS_VARIABLE):
        report.outcome = "failed"
        report.longrepr = f"{reason}; the release check must run every test, so use a machine that can run this test"
    elif os.environ.get("CI") == "true" and not reason.startswith(UNSUPPORTED):
        report.outcome = "failed"
        report.longrepr = f"{reason}; with CI=true a missing tool is a failure, so add it to .ci/run"
