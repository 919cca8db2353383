"""Rules about the source that neither ruff nor mypy checks."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from graphlib import TopologicalSorter

import grimp
import pytest

from tests.conventions.sources import PACKAGES, parse_sources


def find_asyncio_wait_for(module: ast.Module) -> Iterator[int]:
    """Yield the line of each use of `asyncio.wait_for`."""
    for node in ast.walk(module):
        if isinstance(node, ast.Attribute) and node.attr == "wait_for" and ast.unparse(node.value) == "asyncio":
            yield node.lineno


@pytest.mark.system
def test_the_source_does_not_use_asyncio_wait_for() -> None:
    """In Python 3.11, it loses a cancellation that arrives as the awaited call finishes. Use `asyncio.timeout`."""
    modules = parse_sources(containing=r"\bwait_for\b")
    assert [f"{path}:{line}" for path, module in modules for line in find_asyncio_wait_for(module)] == []


@pytest.mark.system
def test_the_source_has_no_import_cycle() -> None:
    graph = grimp.build_graph(*PACKAGES, cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    # The sort raises CycleError, which lists the modules of the cycle.
    assert set(TopologicalSorter(imports).static_order()) == graph.modules
