"""The format of result.json."""

from __future__ import annotations

import pytest

from executors.results.result_format import is_inside_out_dir


@pytest.mark.parametrize(
    ("path", "good"),
    [("a", True), ("a/b.c", True), ("/a", False), ("../a", False), ("a/../../b", False), (".", False), ("", False)],
)
def test_output_paths_stay_below_out(path: str, good: bool) -> None:
    assert is_inside_out_dir(path) is good
