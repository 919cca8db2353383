"""Reads the `#:` comments that describe fields in the source."""

from __future__ import annotations

import inspect
import re
import sys

_COMMENTED_NAME = re.compile(r"((?:^ *#:.*\n)+) *(\w+)(?::| =)", re.MULTILINE)
_PACKAGES = ("ringrift_cluster", "statemachine", "executors")


def read_field_comments(kind: type) -> dict[str, str]:
    """Return the comment above each field or enumeration member of a top-level class, including inherited fields."""
    comments: dict[str, str] = {}
    for base in reversed(kind.__mro__):
        if base.__module__.startswith(_PACKAGES):
            for comment, name in _COMMENTED_NAME.findall(_read_class_source(base)):
                comments[name] = " ".join(comment.replace("#:", " ").split())
    return comments


def _read_class_source(kind: type) -> str:
    try:
        # inspect.getsource(kind) would parse the whole module again for each class.
        module_source = inspect.getsource(sys.modules[kind.__module__])
    except OSError:
        # A node whose files were deleted while it runs must still serve its schemas.
        return ""
    body = re.search(rf"^class {kind.__name__}\b.*\n(?:[ )].*\n|\n)*", module_source, re.MULTILINE)
    return body[0] if body else ""
