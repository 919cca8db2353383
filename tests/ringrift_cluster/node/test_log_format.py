"""Each log event is one line, from which the logged values can be parsed."""

from __future__ import annotations

import ast
import json
import logging
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from ringrift_cluster.node.log_format import LogfmtFormatter, TerminalFilter, TerminalFormatter, configure_logging

ROOT = Path(__file__).resolve().parents[3]
ROOMS = ("ringrift_cluster", "executors", "statemachine")
METHODS = {"debug", "info", "warning", "error", "exception", "critical", "log"}
#: Fields that every line has in addition to those of its log call.
GIVEN = ["time", "level", "node", "logger"]

FIELD = re.compile(r'([a-z_]+)=("(?:[^"\\]|\\.)*"|[^\s"=]+)(?: |\Z)')
#: One field of a log format string: a conversion specifier, a plain word or quoted text.
FORM = re.compile(r'([a-z_]+)=(?:%s|%d|%g|%\.\df|[\w.-]+|"[\w .,:;`\'-]+")(?: |\Z)')


def read(line: str) -> dict[str, str]:
    """Parse the fields of a line. Fail on text that is not a field, and on duplicate keys."""
    found: dict[str, str] = {}
    at = 0
    while at < len(line):
        match = FIELD.match(line, at)
        assert match is not None, f"no field at {line[at:]!r}"
        key, value = match.groups()
        assert key not in found, f"{key} is there twice: {line!r}"
        found[key] = json.loads(value) if value.startswith('"') else value
        at = match.end()
    return found


def line_of(form: object, *values: object, failure: BaseException | None = None, node: str = "v1") -> str:
    exc_info = (type(failure), failure, failure.__traceback__) if failure is not None else None
    record = logging.getLogger("ringrift.node").makeRecord(
        "ringrift.node", logging.WARNING, __file__, 1, form, values, exc_info
    )
    return LogfmtFormatter(node).format(record)


@given(st.text(), st.text(), st.integers(), st.text())
@example('a "quoted" \\ word', "two\nlines\r\n", 0, "")
@example("key=value", "\x1b[31m\x7f\x85\u2028\ud800\x00", -1, "é ü 🙂")
def test_what_is_logged_is_read_back(reason: str, path: str, index: int, node: str) -> None:
    line = line_of("event=link_closed reason=%s index=%d path=%s", reason, index, path, node=node)
    assert len(line.splitlines()) == 1
    assert line.isascii()
    assert line.isprintable()
    found = read(line)
    assert list(found) == [*GIVEN, "event", "reason", "index", "path"]
    assert [found[key] for key in list(found)[1:]] == [
        "warning", node, "ringrift.node", "link_closed", reason, str(index), path,
    ]  # fmt: skip


@pytest.mark.parametrize("reason", ['the "disk" is full: a=b', "\x1b[2J\nsecond line", ""])
def test_a_terminal_gets_one_printable_line_with_all_values(reason: str) -> None:
    record = logging.LogRecord("x", logging.WARNING, "", 1, "event=copy_waits peer=%s reason=%s", ("b", reason), None)
    line = TerminalFormatter().format(record)
    assert line.isprintable()
    assert all(part in line for part in ("WARNING", "copy waits", "peer=b"))
    assert (reason if reason.isprintable() else json.dumps(reason)) in line


@pytest.mark.parametrize(("is_terminal", "formatter"), [(False, LogfmtFormatter), (True, TerminalFormatter)])
def test_only_a_terminal_changes_the_format(
    monkeypatch: pytest.MonkeyPatch, is_terminal: bool, formatter: type
) -> None:
    root = logging.getLogger()
    monkeypatch.setattr(root, "handlers", [])
    monkeypatch.setattr("sys.stderr.isatty", lambda: is_terminal)
    configure_logging("a", logging.getLevelName(root.level), Path("data"))
    assert [type(handler.formatter) for handler in root.handlers] == [formatter]


def test_a_value_without_spaces_has_no_quotes() -> None:
    line = line_of("event=join_waits voter=%s retry_s=%.1f ready=%s file=%s", "http://v1:80/x", 1.25, True, Path("/a"))
    assert line.endswith(" event=join_waits voter=http://v1:80/x retry_s=1.2 ready=True file=/a")


def test_an_error_that_says_nothing_is_told_by_its_class() -> None:
    assert read(line_of("event=join_waits error=%s", TimeoutError()))["error"] == "TimeoutError"
    assert read(line_of("event=join_waits error=%s", OSError(5, "no disk")))["error"] == "[Errno 5] no disk"


def test_a_traceback_is_one_field_of_the_line() -> None:
    try:
        raise ValueError('the "last"\nword')
    except ValueError as error:
        line = line_of("event=task_failed task=%s", "elo", failure=error)
    found = read(line)
    assert len(line.splitlines()) == 1
    assert found["event"] == "task_failed"
    assert found["trace"].startswith("Traceback (most recent call last):\n")
    assert found["trace"].endswith('ValueError: the "last"\nword')


@pytest.mark.parametrize("form", ["it took %s s", "event", ValueError("it took 3 s")])
def test_library_log_message_is_formatted_as_an_event(form: object) -> None:
    values = ("3",) if form == "it took %s s" else ()
    found = read(line_of(form, *values))
    assert list(found) == [*GIVEN, "event", "text"]
    assert found["event"] == "said"
    assert found["text"] == (str(form) % values)


def calls() -> Iterator[tuple[str, ast.Call]]:
    """Yield each log call in the product code with its location."""
    for room in ROOMS:
        for path in sorted((ROOT / room).rglob("*.py")):
            source = path.read_text()
            if not re.search(r"\blog(ging)?\.\w+\(", source):
                continue
            for node in ast.walk(ast.parse(source)):
                if (
                    isinstance(node, ast.Call)
                    and isinstance(node.func, ast.Attribute)
                    and node.func.attr in METHODS
                    and ast.unparse(node.func.value) in ("log", "logging")
                ):
                    yield f"{path.relative_to(ROOT)}:{node.lineno}", node


def complaint(call: ast.Call) -> str | None:
    """Return the problem with a log call's format string or argument count, if any."""
    assert isinstance(call.func, ast.Attribute)
    form, *values = call.args[1:] if call.func.attr == "log" else call.args
    if not (isinstance(form, ast.Constant) and isinstance(form.value, str)):
        return "its form is not written out"
    if not form.value.startswith("event="):
        return "it does not begin with event="
    keys, at = [], 0
    while at < len(form.value):
        match = FORM.match(form.value, at)
        if match is None:
            return f"no key=%s at {form.value[at:]!r}"
        keys.append(match[1])
        at = match.end()
    if len(set(keys)) < len(keys) or set(keys) & {*GIVEN, "trace"}:
        return "a key would be there twice"
    starred = any(isinstance(value, ast.Starred) for value in values)
    if not starred and form.value.count("%") != len(values):
        return "it has not one value a conversion"
    return None


@pytest.mark.system
def test_each_log_call_is_an_event_with_its_fields() -> None:
    found = list(calls())
    assert len(found) > 100
    assert [f"{place}: {wrong}" for place, call in found if (wrong := complaint(call)) is not None] == []


@pytest.mark.parametrize(
    "call",
    [
        'log.info("voter open")',
        'log.info(f"event=open node={n}")',
        'log.info("event=open %s", a)',
        'log.info("event=open reason=%r", a)',
        "log.info('event=open reason=\"%s\"', a)",
        'log.info("event=open reason=no voter")',
        'log.info("event=open node=%s", a)',
        'log.info("event=open a=%s a=%s", a, a)',
        'log.info("event=open a=%s")',
        'log.log(level, "open a=%s", a)',
    ],
)
def test_a_call_of_another_form_is_found(call: str) -> None:
    (statement,) = ast.parse(call).body
    assert isinstance(statement, ast.Expr)
    assert isinstance(statement.value, ast.Call)
    assert complaint(statement.value) is not None


def test_a_terminal_shows_warnings_announcements_and_each_new_reason_to_wait() -> None:
    terminal_filter = TerminalFilter()
    cases = [
        (logging.INFO, "event=pass did=%s", "start=a", False),
        (logging.WARNING, "event=pass did=%s", "start=a", True),
        (logging.INFO, "event=announcement text=%s", "g1 {is} promoted", True),
        (logging.INFO, "event=join_waits error=%s", "refused", True),
        (logging.INFO, "event=join_waits error=%s", "refused", False),
        (logging.INFO, "event=join_waits reason=%s", "no leader", True),
    ]
    for level, template, value, is_shown in cases:
        record = logging.LogRecord("x", level, "", 1, template, (value,), None)
        assert terminal_filter.filter(record) is is_shown
        assert value in TerminalFormatter().format(record)
