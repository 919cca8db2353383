"""Rules about the source that neither ruff nor mypy checks."""

from __future__ import annotations

import ast
import builtins
import re
from collections.abc import Iterator
from graphlib import TopologicalSorter

import grimp
import pytest

from tests.conventions.sources import PACKAGES, parse_sources

DOCUMENTED_NODES = (ast.Module, ast.ClassDef, ast.FunctionDef, ast.AsyncFunctionDef)
#: The text from "Raises" to the end of its sentence. A dot inside a name, as in `msgspec.DecodeError`, does not end it.
RAISES_CLAUSE = re.compile(r"\b[Rr]aises?\b(.*?)(?:\.(?:\s|$)|$)", re.DOTALL)
#: A capitalized word with a lowercase letter, such as `Refused` or `OSError`, but not `JSON`.
CLASS_NAME = re.compile(r"\b[A-Z]+[a-z][A-Za-z0-9]*\b")
#: Capitalized words that Raises clauses use and that are not classes.
PROPER_NOUNS = {"Ctrl", "Elo", "Git", "GPUs", "IDs", "Linux", "Lustre", "OpenSpiel", "Python", "Raft", "SQLite"}


def list_identifiers(module: ast.Module) -> Iterator[str]:
    """Yield the classes that a module defines and the names that its code uses, which include those of libraries."""
    for node in ast.walk(module):
        match node:
            case ast.ClassDef(name=name) | ast.Name(id=name) | ast.Attribute(attr=name):
                yield name


def list_documented_exceptions(module: ast.Module) -> Iterator[str]:
    for node in ast.walk(module):
        if isinstance(node, DOCUMENTED_NODES):
            for clause in RAISES_CLAUSE.findall(ast.get_docstring(node) or ""):
                yield from CLASS_NAME.findall(clause)


def find_conditional_iterables(module: ast.Module) -> Iterator[int]:
    """Yield the line of each loop of the form `for x in items if condition else ()`."""
    for node in ast.walk(module):
        if isinstance(node, ast.For | ast.AsyncFor | ast.comprehension) and isinstance(node.iter, ast.IfExp):
            yield node.iter.lineno


def find_asyncio_wait_for(module: ast.Module) -> Iterator[int]:
    """Yield the line of each use of `asyncio.wait_for`."""
    for node in ast.walk(module):
        if isinstance(node, ast.Attribute) and node.attr == "wait_for" and ast.unparse(node.value) == "asyncio":
            yield node.lineno


def test_every_class_named_after_raises_exists() -> None:
    known_names = {*dir(builtins), *PROPER_NOUNS}
    documented = []
    for path, module in parse_sources():
        known_names.update(list_identifiers(module))
        documented += [(path, name) for name in list_documented_exceptions(module)]
    assert documented
    assert [(path, name) for path, name in documented if name not in known_names] == []


def test_no_loop_hides_a_condition_in_its_iterable() -> None:
    modules = parse_sources(containing=r"\belse\b(?!:)")
    assert [f"{path}:{line}" for path, module in modules for line in find_conditional_iterables(module)] == []


def test_the_source_does_not_use_asyncio_wait_for() -> None:
    """In Python 3.11, it loses a cancellation that arrives as the awaited call finishes. Use `asyncio.timeout`."""
    modules = parse_sources(containing=r"\bwait_for\b")
    assert [f"{path}:{line}" for path, module in modules for line in find_asyncio_wait_for(module)] == []


def test_only_the_consensus_package_has_an_import_cycle() -> None:
    graph = grimp.build_graph(*PACKAGES, cache_dir=None)
    graph.squash_module("ringrift_cluster.raft")
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    # The sort raises CycleError, which lists the modules of the cycle.
    assert set(TopologicalSorter(imports).static_order()) == graph.modules


@pytest.mark.parametrize(
    ("docstring", "names"),
    [
        ("Read a file. Raises BadText.", ["BadText"]),
        (
            "Raises `Refused` or\n    msgspec.DecodeError if the JSON is wrong. Never blocks.",
            ["Refused", "DecodeError"],
        ),
        ("Return the rows, or raise OSError", ["OSError"]),
        ("Return the Rows.", []),
    ],
)
def test_exceptions_are_found_in_every_form_of_the_clause(docstring: str, names: list[str]) -> None:
    assert list(list_documented_exceptions(ast.parse(f'def read():\n    """{docstring}"""'))) == names


def test_conditional_iterables_are_found_in_loops_and_comprehensions() -> None:
    module = ast.parse("for x in a if b else (): pass\n[x for x in a if b]\n[x for x in (a if b else ())]")
    assert sorted(find_conditional_iterables(module)) == [1, 3]
