"""The files and definitions that the architecture page and the compatibility package name exist."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
#: a path in code marks, optionally followed by `::Class.method`
REFERENCE = re.compile(r"`((?:statemachine|executors|ringrift_cluster)/[\w/.]*)(?:::([\w.]+))?`")


def is_defined(body: list[ast.stmt], names: list[str]) -> bool:
    """Return whether the nested function or class is defined in the body."""
    for node in body:
        if isinstance(node, ast.ClassDef | ast.FunctionDef | ast.AsyncFunctionDef) and node.name == names[0]:
            return len(names) == 1 or is_defined(node.body, names[1:])
    return False


def exists(path: str, name: str) -> bool:
    file = ROOT / path
    return file.exists() and (not name or is_defined(ast.parse(file.read_bytes()).body, name.split(".")))


@pytest.mark.parametrize("document", ["docs/internals/architecture.md", "ringrift_cluster/compat/__init__.py"])
def test_every_named_file_and_definition_exists(document: str) -> None:
    references = REFERENCE.findall((ROOT / document).read_text(encoding="utf-8"))
    assert references
    assert [reference for reference in references if not exists(*reference)] == []
