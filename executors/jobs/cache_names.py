"""Decides which jobs share a cache directory. The functions are pure."""

from __future__ import annotations

import hashlib
import re
from pathlib import PurePosixPath

from statemachine.settings.templates import Template

#: The cache of all command runs that have no project.
COMMANDS = "commands"
#: Maximum length of the part of a name that helps an operator to recognize the cache.
MAX_LABEL_CHARS = 40


def build_cache_name(template: Template, template_name: str) -> str:
    """Return the name of the cache of a template's project, or else of its tree, or else of the template itself.

    Pass the template as the cluster stores it. The tree of a built code version would give each version its own cache.
    """
    if template.project:
        return _format_cache_name("project", template.project)
    if template.tree:
        return _format_cache_name("tree", str(PurePosixPath(template.tree)))
    return _format_cache_name("template", template_name)


def _format_cache_name(kind: str, owner: str) -> str:
    label = re.sub(r"[^A-Za-z0-9]+", "-", owner)[-MAX_LABEL_CHARS:].strip("-")
    # The digest separates owners whose labels are equal, or differ only in case on a file system that ignores case.
    digest = hashlib.sha256(owner.encode(errors="backslashreplace")).hexdigest()[:16]
    return f"{kind}-{label}-{digest}"
