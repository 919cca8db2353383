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


@pytest.mark.system
@pytest.mark.parametrize(
    ("variable", "arguments", "outcomes"),
    [
        ("", [], {"passed": 1, "skipped": 3, "deselected": 1}),
        ("CI", [], {"passed": 1, "skipped": 1, "errors": 2, "deselected": 1}),
        (NO_SKIPS_VARIABLE, [], {"passed": 1, "failed": 1, "errors": 2, "deselected": 1}),
        ("", ["--long", "test-fuzz"], {"passed": 1, "deselected": 3}),
        ("", ["--long", "all"], {"passed": 1, "skipped": 1, "deselected": 3}),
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
        (["--suite", "test-system"], {"marked", "node", "page"}),
        ([], {"unit", "marked", "node", "smoke", "page"}),
    ],
)
def test_the_two_suites_cover_all_tests(pytester: pytest.Pytester, arguments: list[str], names: set[str]) -> None:
    pytester.makepyfile(**FILES)
    passed, _skipped, _failed = pytester.inline_run("-p", "tests.support.selection", *arguments).listoutcomes()
    assert {report.head_line.removeprefix("test_") for report in passed} == names


@pytest.mark.parametrize(
    ("arguments", "source"),
    [
        (["--suite", "test"], "pytestmark = pytest.mark.system"),
        (["--suite", "test"], 'pytestmark = [\n    pytest.mark.long("test-fuzz"),\n]'),
        (["--suite", "test-system"], ""),
        (["--long", "test-fuzz"], 'LONG = pytest.mark.long("test-slow")'),
    ],
)
def test_a_file_without_tests_of_the_target_is_not_imported(
    pytester: pytest.Pytester, arguments: list[str], source: str
) -> None:
    pytester.makepyfile(test_other=f"import no_such_library\n{source}")
    assert pytester.inline_run("-p", "tests.support.selection", *arguments).ret == pytest.ExitCode.NO_TESTS_COLLECTED


def test_a_marker_from_a_fixture_selects_its_tests(pytester: pytest.Pytester) -> None:
    pytester.makeconftest(
        """
        import pytest

        @pytest.fixture(params=[1, pytest.param(2, marks=pytest.mark.long("test-fuzz"))])
        def size(request): return request.param
        """
    )
    pytester.makepyfile(**{"tests/test_sizes": "def test_size(size): assert size == 2"})
    pytester.inline_run("-p", "tests.support.selection", "--long", "test-fuzz").assertoutcome(passed=1)


def test_a_marker_that_its_target_cannot_see_is_refused(pytester: pytest.Pytester) -> None:
    pytester.syspathinsert()
    pytester.makepyfile(
        test_first='import pytest\nLONG = pytest.mark.long("test-fuzz")',
        test_second="from test_first import LONG\n@LONG\ndef test_hidden(): pass",
    )
    pytester.inline_run("-p", "tests.support.selection", "--suite", "test").assertoutcome(failed=1)


def test_the_shards_run_every_test_once(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(**{f"test_{number}": "def test_one(): pass" for number in range(20)})
    runs = [pytester.inline_run("-p", "tests.support.selection", f"--shard={number}/3") for number in (1, 2, 3)]
    shards = [[report.nodeid for report in run.listoutcomes()[0]] for run in runs]
    assert all(shards)
    assert sum(map(len, shards)) == len(set().union(*shards)) == 20


@pytest.mark.parametrize("shard", ["0/3", "4/3", "1", "a/b"])
def test_an_invalid_shard_is_refused(pytester: pytest.Pytester, shard: str) -> None:
    result = pytester.runpytest_inprocess("-p", "tests.support.selection", f"--shard={shard}")
    assert result.ret == pytest.ExitCode.USAGE_ERROR
