"""Long tests run only in their target, and a missing tool fails in CI."""

import pytest

SUITE = """
import pytest

def test_plain(): pass

@pytest.mark.long("test-fuzz")
def test_long(): pass

@pytest.mark.skipif(True, reason="promtool is not installed")
def test_tool(): pass

def test_root(): pytest.skip("unsupported here: needs root")
"""


@pytest.mark.parametrize(
    ("ci", "arguments", "outcomes"),
    [
        ("", [], {"passed": 1, "skipped": 3, "deselected": 1}),
        ("true", [], {"passed": 1, "skipped": 1, "errors": 2, "deselected": 1}),
        ("", ["--long", "test-fuzz"], {"passed": 1, "skipped": 1, "deselected": 3}),
        ("", ["--long", "fleet"], {"skipped": 1, "deselected": 4}),
    ],
)
def test_selection(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, ci, arguments, outcomes) -> None:
    monkeypatch.setenv("CI", ci)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makepyfile(test_suite=SUITE, test_import="import pytest\npytest.importorskip('no_such_library')")
    result = pytester.runpytest_inprocess(
        "-p", "tests.support.selection", "--continue-on-collection-errors", *arguments
    )
    result.assert_outcomes(**outcomes)
