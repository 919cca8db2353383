"""The table has a row for each guarantee about jobs and files, and a column for each kind of work."""

from __future__ import annotations

import ast
import re
from collections import Counter
from collections.abc import Iterable
from importlib import import_module
from pathlib import Path

from tests.conventions.sources import parse_sources
from tests.docs.test_documents import GUARANTEES, TEST, missing_tests
from tests.guarantees.kinds import KINDS_BY_COMMAND, Kind
from tests.guarantees.table import CHECKS, INDEPENDENT_ROWS

SECTIONS = ("Jobs", "Files")

for path in Path(__file__).parent.glob("test_*.py"):
    import_module(f"{__package__}.{path.stem}")


def list_guarantees(page: str) -> list[str]:
    """Return the first line of each bullet in `SECTIONS`, without its links."""
    sections = dict(re.findall(r"^## (.+)\n((?:(?!## ).*\n)*)", page, flags=re.MULTILINE))
    bullets = [bullet for title in SECTIONS for bullet in re.findall(r"^[-*] (.+)", sections[title], re.MULTILINE)]
    return [re.sub(r"\[([^]]*)\]\([^)]*\)", r"\1", bullet) for bullet in bullets]


def find_unmatched_names(page: str) -> list[str]:
    """Return the guarantees that do not have exactly one row, and the rows that do not have exactly one guarantee."""
    guarantees, rows = list_guarantees(page), [*{check.row for check in CHECKS}, *INDEPENDENT_ROWS]
    pairs = [(guarantee, row) for guarantee in guarantees for row in rows if guarantee.startswith(row)]
    guarantee_counts, row_counts = Counter(pair[0] for pair in pairs), Counter(pair[1] for pair in pairs)
    unmatched_guarantees = [guarantee for guarantee in guarantees if guarantee_counts[guarantee] != 1]
    return unmatched_guarantees + [row for row in rows if row_counts[row] != 1]


def test_each_guarantee_has_one_row() -> None:
    assert find_unmatched_names(GUARANTEES.read_text()) == [], "add a test with @checks, or correct the row's name"


def test_a_new_guarantee_is_noticed() -> None:
    page = GUARANTEES.read_text().replace("## Files\n", "## Files\n\n- Nothing is [ever](#files) lost.\n")
    assert "Nothing is ever lost." in find_unmatched_names(page)


def test_each_exception_has_a_reason_and_each_check_has_a_kind() -> None:
    for check in CHECKS:
        assert all(check.exceptions.values()), check.row
        assert set(check.exceptions) < set(Kind), check.row


def test_each_independent_row_names_an_existing_test() -> None:
    for row in INDEPENDENT_ROWS.values():
        assert row.reason
        assert TEST.fullmatch(row.test)[2]
        assert missing_tests(row.test) == []


def get_called_name(call: ast.Call) -> str:
    return getattr(call.func, "id", None) or getattr(call.func, "attr", "")


def find_commands_that_create_items(modules: Iterable[ast.Module]) -> set[str]:
    """Return the commands whose transitions construct a `Work` row, directly or through other functions."""
    functions = [node for module in modules for node in ast.walk(module) if isinstance(node, ast.FunctionDef)]
    callees = {
        function: {get_called_name(node) for node in ast.walk(function) if isinstance(node, ast.Call)}
        for function in functions
    }
    creators, names = set(), {"Work"}
    while callers := {function for function in functions if function not in creators and callees[function] & names}:
        creators |= callers
        names = {function.name for function in callers}
    decorators = (node for function in creators for node in function.decorator_list if isinstance(node, ast.Call))
    return {ast.unparse(call.args[0]) for call in decorators if get_called_name(call) == "handles"}


def test_each_command_that_creates_items_has_its_columns() -> None:
    modules = (module for _, module in parse_sources(r"\bTxn\b", ["statemachine"]))
    assert find_commands_that_create_items(modules) == set(KINDS_BY_COMMAND), "add the new kind of work to kinds.py"
    assert {kind for kinds in KINDS_BY_COMMAND.values() for kind in kinds} == set(Kind)
