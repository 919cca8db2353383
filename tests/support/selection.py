"""A pytest plugin that decides which make target runs each test, and when a skipped test counts as failed."""

from __future__ import annotations

import os
import re
from collections.abc import Generator
from functools import cache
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
    "system: an expensive test that runs in `make test-system` instead of `make test`, as those in tests/system do",
    "smoke: a system test that also runs in `make test`",
)
SUITES = ("test", "test-system")
#: A marker that takes all tests of a file out of `make test`.
_FILE_MARKER = re.compile(r"^pytestmark = .*(\n .*)*mark\.(system|long)\b", re.MULTILINE)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", metavar="TARGET", help="run only the tests marked long(TARGET); `all` runs every one")
    parser.addoption("--suite", choices=SUITES, help="run only the tests of this make target")


def pytest_configure(config: pytest.Config) -> None:
    for marker in MARKERS:
        config.addinivalue_line("markers", marker)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip the files that have no test of the target, because importing all files takes each worker 20 seconds."""
    target = config.getoption("--long") or config.getoption("--suite")
    if target in (None, "all") or not collection_path.match("test_*.py"):
        return None
    return None if _may_have_tests_of(target, collection_path, config.rootpath) else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    selected, deselected = [], []
    for item in items:
        is_selected = _is_selected(_list_targets(item), config) or _find_target_that_misses(item)
        (selected if is_selected else deselected).append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if target := _find_target_that_misses(item):
        message = f"`make {target}` would not find this test; write its marker in its file or in a conftest.py"
        pytest.fail(message, pytrace=False)


def _list_targets(item: pytest.Item) -> tuple[str, ...]:
    """Return the make targets that run a test."""
    if marker := item.get_closest_marker("long"):
        return (marker.args[0],)
    if not item.get_closest_marker("system") and not _is_in_system_directory(item.path, item.config.rootpath):
        return ("test",)
    return SUITES if item.get_closest_marker("smoke") else ("test-system",)


def _is_selected(targets: tuple[str, ...], config: pytest.Config) -> bool:
    is_long = targets[0] not in SUITES
    if long_target := config.getoption("--long"):
        return is_long and long_target in (*targets, "all")
    return not is_long and config.getoption("--suite") in (*targets, None)


def _find_target_that_misses(item: pytest.Item) -> str:
    """Return a target of a test that would not import the test's file, or an empty string."""
    for target in _list_targets(item):
        if not _may_have_tests_of(target, item.path, item.config.rootpath):
            return target
    return ""


@cache
def _may_have_tests_of(target: str, path: Path, root: Path) -> bool:
    """Decide whether a target must import a file, from its text and that of each conftest.py above it."""
    source = path.read_text()
    is_system_file = _is_in_system_directory(path, root)
    if target == "test":
        return "mark.smoke" in source or not (is_system_file or _FILE_MARKER.search(source))
    if target == "test-system" and is_system_file:
        return True
    marker = "mark.system" if target == "test-system" else f'mark.long("{target}")'
    directories = [directory for directory in path.parents if directory.is_relative_to(root)]
    return marker in source or any(marker in _read_conftest(directory) for directory in directories)


@cache
def _read_conftest(directory: Path) -> str:
    path = directory / "conftest.py"
    return path.read_text() if path.exists() else ""


def _is_in_system_directory(path: Path, root: Path) -> bool:
    return str(path).startswith(f"{root}/tests/system/")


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
