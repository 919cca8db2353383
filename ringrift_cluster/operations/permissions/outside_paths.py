"""Finds paths in a parameter's value that lead outside the job's directory.

A program may run, print or overwrite any file that an argument names, including the node's own Raft log.
"""

from __future__ import annotations

import re

#: Number of nested quotations, such as JSON within JSON, that are decoded. A value with more counts as a path.
MAX_QUOTATION_DEPTH = 3

#: Matches the start of a path that leaves the job's directory, also within a list or in JSON.
_OUTSIDE_PATH = re.compile(r"""(?:^|[\s=,;"'@])(?:/(?!\s)|~)|:/(?!/)|file:/|(?<![\w.])\.\.(?![\w.])""")
_ESCAPE = re.compile(r"\\(?:(?:x|u00|U000000)(?P<hex>[0-9A-Fa-f]{2})|(?P<octal>[0-7]{1,3})|(?P<other>.?))", re.DOTALL)


def contains_path_outside_job(value: str) -> bool:
    """Return whether a value names a path outside the job's directory.

    The program may or may not decode backslash escapes, as in JSON, so every form of the value is checked.
    """
    for _ in range(MAX_QUOTATION_DEPTH + 1):
        if _OUTSIDE_PATH.search(value):
            return True
        if "\\" not in value:
            return False
        value = _ESCAPE.sub(_decode_escape_sequence, value)
    return True


def _decode_escape_sequence(match: re.Match[str]) -> str:
    if match["other"] is None:
        return chr(int(match["hex"], 16) if match["hex"] else int(match["octal"], 8))
    # These letters stand for whitespace, after which a path can begin.
    return " " if match["other"] in set("fnrtv") else match["other"]
