from __future__ import annotations

import json
import threading
from pathlib import Path

import pytest
import regex

from executors.jobs.output_patterns import (
    MAX_LINE_CHARS,
    any_line_matches,
    describe_slow_regexes,
    find_last_match,
    search_line_with_timeout,
)
from statemachine.settings import codec as settings_codec
from statemachine.settings.templates import Template

SHIPPED = Path(__file__).parents[3] / "deploy" / "templates"


@pytest.mark.parametrize(
    "pattern",
    [
        r"(?P<games>(?:[0-9]+,?)+) games",
        r"(?P<name>(?:\w+\s*)+): done",
        r"(?P<n>(?:a|a)+)b",
    ],
)
def test_a_pattern_that_takes_too_long_is_refused(pattern: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("executors.jobs.output_patterns.LINE_TIMEOUT_S", 0.05)
    (wrong,) = describe_slow_regexes(Template(argv=("p",), progress=pattern))
    assert "progress" in wrong
    assert "[^0-9]*" in wrong


@pytest.mark.system
def test_other_threads_run_while_a_slow_pattern_is_matched_and_its_time_is_limited() -> None:
    ended, turns = threading.Event(), []

    def count() -> None:
        while not ended.wait(0.001):
            turns.append(1)

    thread = threading.Thread(target=count)
    thread.start()
    assert search_line_with_timeout(regex.compile("(?:a|a)+b"), "a" * MAX_LINE_CHARS) is None
    ended.set()
    thread.join()
    assert len(turns) > 10


def test_common_patterns_are_accepted() -> None:
    for path in sorted(SHIPPED.glob("*.json")):
        template = msgspec_template(path)
        assert describe_slow_regexes(template) == [], path.name
    usual = Template(
        argv=("p",),
        progress=r"(?P<games>\d+) of (?P<games_total>\d+) games",
        summary=r"^DONE: games=(?P<games>\d+)[^0-9]*loss=(?P<loss>\S+)",
        transient="(?i)busy|try again",
    )
    assert describe_slow_regexes(usual) == []


def msgspec_template(path: Path) -> Template:
    decoded = settings_codec.decode_setting_json(f"template/{path.stem}", json.dumps(json.loads(path.read_text())))
    assert isinstance(decoded, Template)
    return decoded


def test_the_newest_line_is_found_in_its_first_characters_only() -> None:
    pattern = regex.compile(r"n=(?P<n>\d)")
    found = find_last_match(pattern, ["n=1", "n=2 and more", "nothing", " " * MAX_LINE_CHARS + "n=3"], 10)
    assert found is not None
    assert found["n"] == "2"


def test_scan_of_nonmatching_lines_is_bounded() -> None:
    assert find_last_match(regex.compile("a"), ["a", "b", "b"], -1.0) is None
    assert find_last_match(regex.compile("a"), ["a", "b", "b"], 10.0) is not None


def test_text_matches_if_any_line_matches() -> None:
    assert any_line_matches("^busy$", "hello\nbusy\n")
    assert not any_line_matches("hello.busy", "hello\nbusy\n")
