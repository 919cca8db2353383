"""The lines of a lock are either shared packages or the project's own code."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from executors.packages import lock_file
from executors.packages.lock_file import PackageLock

LINES = st.text(st.characters(categories=("L", "N", "P", "S", "Zs")))


@given(LINES, LINES, LINES, st.lists(LINES))
def test_a_lock_reads_back_and_splits_without_loss(source: str, inputs: str, python: str, lines: list[str]) -> None:
    lock = PackageLock(source, inputs, python, tuple(lines))
    assert lock_file.parse_lock(lock_file.format_lock(lock)) == lock
    assert sorted(lock.shared_lines + lock.source_lines) == sorted(lines)


@pytest.mark.parametrize(
    ("line", "path", "is_source"),
    [
        ("numpy==2.4 ; os_name == 'posix'", "", False),
        ("lib @ git+https://example.org/lib@abc", "", False),
        ("--find-links ./wheels", "", False),
        ("./wheels/lib-1-py3-none-any.whl", "./wheels/lib-1-py3-none-any.whl", False),
        ("lib @ ./lib-1.tar.gz ; os_name == 'posix'", "./lib-1.tar.gz", False),
        ("-e .", ".", True),
        ("-e .[gpu] ; os_name == 'posix'", ".", True),
        ("lib[a,b] @ ./my libs/lib", "./my libs/lib", True),
        ("-e ./../lib", "./../lib", True),
    ],
)
def test_a_directory_is_code_and_an_archive_is_a_package(line: str, path: str, is_source: bool) -> None:
    assert (lock_file.find_local_path(line), lock_file.is_source_directory(line)) == (path, is_source)
