"""Reads the `#:` comments that describe fields and constants in the source."""

from __future__ import annotations

import inspect
import re
from functools import cache
from types import ModuleType

_COMMENTED_NAME = re.compile(r"((?:^ *#:.*\n)+) *(\w+)(?::| =)", re.MULTILINE)


def _comments(source: str) -> dict[str, str]:
    return {name: " ".join(comment.replace("#:", " ").split()) for comment, name in _COMMENTED_NAME.findall(source)}


@cache
def _module_source(module: ModuleType) -> str:
    return inspect.getsource(module)


def constant_comments(module: ModuleType) -> dict[str, str]:
    """Return the comment above each constant of a module."""
    return _comments(_module_source(module))


def field_comments(kind: type) -> dict[str, str]:
    """Return the comment above each field of a top-level class, including inherited fields."""
    comments: dict[str, str] = {}
    for base in reversed(kind.__mro__):
        module = inspect.getmodule(base)
        if module and base.__module__.startswith(("ringrift_cluster", "statemachine", "executors")):
            # inspect.getsource would parse the whole module again for each class.
            body = re.search(rf"^class {base.__name__}\b.*\n(?:[ )].*\n|\n)*", _module_source(module), re.MULTILINE)
            comments |= _comments(body[0]) if body else {}
    return comments
