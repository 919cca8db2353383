"""A pytest plugin that decides which make target runs each test, and when a skipped test counts as failed."""

from __future__ import annotations

import argparse
import os
import re
import zlib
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
    "smoke: a test that runs in `make test`, although its file or directory belongs to `make test-system`",
)
SUITES = ("test", "test-system")
#: A marker that takes all tests of a file out of `make test`.
_FILE_MARKER = re.compile(r"^pytestmark = .*(\n .*)*mark\.(system|long)\b", re.MULTILINE)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", metavar="TARGET", help="run only the tests marked long(TARGET); `all` runs every one")
    parser.addoption("--suite", choices=SUITES, help="run only the tests of this make target")
    # Every worker of xdist imports all files, and its controller needs CPU time for every test.
    parser.addoption("--shard", type=_parse_shard, metavar="NUMBER/COUNT", help="run a part of each directory's files")


def _parse_shard(text: str) -> tuple[int, int]:
    match = re.fullmatch(r"(\d+)/(\d+)", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise argparse.ArgumentTypeError(f"{text!r} is not a shard; give a number from 1 to the count, as in 2/3")
    return int(match[1]), int(match[2])


def pytest_configure(config: pytest.Config) -> None:
    for marker in MARKERS:
        config.addinivalue_line("markers", marker)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Skip the files of other shards and targets, because importing all files takes 20 seconds."""
    if not collection_path.match("test_*.py"):
        return None
    number, count = config.getoption("--shard") or (1, 1)
    if zlib.crc32(os.path.relpath(collection_path, config.rootpath).encode()) % count != number - 1:
        return True
    target = config.getoption("--long") or config.getoption("--suite")
    return None if target in (None, "all") or may_have_tests_of(target, collection_path, config.rootpath) else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    selected, deselected = [], []
    for item in items:
        is_selected = _is_selected(_find_target(item), config) or _is_missed_by_its_target(item)
        (selected if is_selected else deselected).append(item)
    config.hook.pytest_deselected(items=deselected)
    items[:] = selected


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if _is_missed_by_its_target(item):
        message = f"`make {_find_target(item)}` would miss this test; write its marker in its file or in a conftest.py"
        pytest.fail(message, pytrace=False)


def _find_target(item: pytest.Item) -> str:
    """Return the make target that runs a test."""
    if marker := item.get_closest_marker("long"):
        return marker.args[0]
    is_system_test = item.get_closest_marker("system") or _is_in_system_directory(item.path, item.config.rootpath)
    return "test-system" if is_system_test and not item.get_closest_marker("smoke") else "test"


def _is_selected(target: str, config: pytest.Config) -> bool:
    is_long = target not in SUITES
    if long_target := config.getoption("--long"):
        return is_long and long_target in (target, "all")
    return not is_long and config.getoption("--suite") in (target, None)


def _is_missed_by_its_target(item: pytest.Item) -> bool:
    return not may_have_tests_of(_find_target(item), item.path, item.config.rootpath)


@cache
def may_have_tests_of(target: str, path: Path, root: Path) -> bool:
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
