"""One function words the advice on installing an extra, so that no message recommends a command that does not work."""

from __future__ import annotations

import ast
import re

import pytest

from tests.conventions.sources import parse_sources

ADVICE = (
    r"pip install \S*\[|\blibraries extra\b|\binstall\b[^\n]* --extra\b|--extra \S+ to fleet|[iI]nstall the extra\b"
)


def list_texts(tree: ast.Module) -> list[str]:
    """Return the source of each string, without docstrings."""
    docstrings = {id(node.value) for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    strings = (node for node in ast.walk(tree) if isinstance(node, ast.Constant | ast.JoinedStr))
    return [ast.unparse(node) for node in strings if id(node) not in docstrings]


@pytest.mark.system
def test_only_one_module_advises_on_installing_an_extra() -> None:
    sources = parse_sources(r"pip install|extra\b")
    paths = [path for path, tree in sources if any(re.search(ADVICE, text) for text in list_texts(tree))]
    assert paths == ["executors/engines/extras.py"]
