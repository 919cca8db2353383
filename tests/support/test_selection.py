"""Each test runs in its make target, a missing tool fails in CI, and every skip fails in the release check."""

import pytest

from tests.support.selection import NO_SKIPS_VARIABLE

SUITE = """
import pytest

def test_plain(): pass

@pytest.mark.long("test-fuzz")
def test_long(): pass

@pytest.mark.skipif(True, reason="promtool is not installed")
def test_tool(): pass

def test_root(): pytest.skip("unsupported here: needs root")
"""
FILES = {
    "tests/test_units": "import pytest\ndef test_unit(): pass\n@pytest.mark.system\ndef test_marked(): pass",
    "tests/system/test_nodes": "import pytest\ndef test_node(): pass\n@pytest.mark.smoke\ndef test_smoke(): pass",
    "tests/system/test_pages": "def test_page(): pass",
}


@pytest.fixture(autouse=True)
def plain_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("CI", raising=False)
    monkeypatch.delenv(NO_SKIPS_VARIABLE, raising=False)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")


@pytest.mark.parametrize(
    ("variable", "arguments", "outcomes"),
    [
        ("", [], {"passed": 1, "skipped": 3, "deselected": 1}),
        ("CI", [], {"passed": 1, "skipped": 1, "errors": 2, "deselected": 1}),
        (NO_SKIPS_VARIABLE, [], {"passed": 1, "failed": 1, "errors": 2, "deselected": 1}),
        ("", ["--long", "test-fuzz"], {"passed": 1, "skipped": 1, "deselected": 3}),
        ("", ["--long", "fleet"], {"skipped": 1, "deselected": 4}),
    ],
)
def test_selection(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch, variable, arguments, outcomes) -> None:
    if variable:
        monkeypatch.setenv(variable, "true")
    pytester.makepyfile(test_suite=SUITE, test_import="import pytest\npytest.importorskip('no_such_library')")
    result = pytester.runpytest_inprocess(
        "-p", "tests.support.selection", "--continue-on-collection-errors", *arguments
    )
    result.assert_outcomes(**outcomes)


@pytest.mark.parametrize(
    ("arguments", "names"),
    [
        (["--suite", "test"], {"unit", "smoke"}),
        (["--suite", "test-system"], {"marked", "node", "smoke", "page"}),
        ([], {"unit", "marked", "node", "smoke", "page"}),
    ],
)
def test_the_two_suites_cover_all_tests(pytester: pytest.Pytester, arguments: list[str], names: set[str]) -> None:
    pytester.makepyfile(**FILES)
    passed, _skipped, _failed = pytester.inline_run("-p", "tests.support.selection", *arguments).listoutcomes()
    assert {report.head_line.removeprefix("test_") for report in passed} == names
