"""docs/reference/diagnostics.md covers every alert and error that the code can report."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from ringrift_cluster.node import shutdown
from tests.docs.reference.alert_kinds import list_alert_kinds

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs" / "reference" / "diagnostics.md").read_text(encoding="utf-8")
RULES = (ROOT / "deploy" / "prometheus" / "rules.yml").read_text(encoding="utf-8")
SOURCES = [path for room in ("ringrift_cluster", "executors", "statemachine") for path in (ROOT / room).rglob("*.py")]
#: Log levels of events that need operator attention. Events that stop a node are logged by `begin_with_error`.
TROUBLE = {"error", "exception", "critical"}


def documented() -> set[str]:
    """Return the words in code marks and the numbers anywhere on the page."""
    return {*re.findall(r"\w+", " ".join(re.findall(r"`([^`\n]+)`", PAGE))), *re.findall(r"\b\d+\b", PAGE)}


def given(source: str) -> Iterator[str]:
    """Yield a module's log events that need operator attention."""
    if "event=" not in source and ".begin_with_error(" not in source:
        return
    for call in ast.walk(ast.parse(source)):
        match call:
            case ast.Call(
                func=ast.Attribute(attr="begin_with_error"), args=[ast.Constant(str(sign)), _, ast.Name(id=code), *_]
            ):
                if code.startswith("EXIT_"):
                    yield sign
            case ast.Call(func=ast.Attribute(attr=level), args=[ast.Constant(str(text)), *_]) if level in TROUBLE:
                yield from re.findall(r"event=(\w+)", text)
            case _:
                pass


def test_every_alert_exit_code_and_error_of_the_log_is_documented() -> None:
    signs = {sign for path in SOURCES for sign in given(path.read_text(encoding="utf-8"))}
    signs |= {kind.name for kind in list_alert_kinds()}
    alerts = set(re.findall(r"alert: (\w+)", RULES))
    codes = {str(value) for name, value in vars(shutdown).items() if name.startswith("EXIT_")}
    assert {"stalled", "no_leader", "node_refused"} <= signs
    assert (signs | alerts | codes) - documented() == set()
