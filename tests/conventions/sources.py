"""The syntax trees of the product's source."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PACKAGES = ("statemachine", "executors", "ringrift_cluster")


def parse_sources(containing: str = "", packages: Iterable[str] = PACKAGES) -> Iterator[tuple[str, ast.Module]]:
    """Yield the relative path and the tree of each file whose text matches a regular expression.

    The trees are not cached, because they would slow down every later garbage collection of the test worker.
    """
    for path in sorted(path for package in packages for path in (ROOT / package).rglob("*.py")):
        source = path.read_text(encoding="utf-8")
        if re.search(containing, source):
            yield path.relative_to(ROOT).as_posix(), ast.parse(source)
