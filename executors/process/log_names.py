"""Defines which file names denote logs, for outputs and for checkpoints.

The shim imports this module, so its rules apply here too.
"""

from __future__ import annotations

import re

#: The hashes of checkpoints omit these files and are compared between releases, so this pattern must not change.
_EXPLICIT_LOG_NAME = r"\.(log|out|err|lock|pid|wandb)$|tfevents|(^|[._-])(logs?|stdout|stderr)([._-].*)?\.txt$"
#: Formats to which monitors and metric loggers append lines.
_LINE_FORMAT_SUFFIXES = (".csv", ".jsonl", ".tsv", ".txt")
#: Formats of settings and notes, which accompany a model or a program's state.
TEXT_SUFFIXES = (".cfg", ".csv", ".ini", ".json", ".jsonl", ".md", ".toml", ".tsv", ".txt", ".yaml", ".yml")


def is_log(name: str) -> bool:
    """Return whether a file is a log, which programs keep open and which is useful without its end."""
    return name.endswith(_LINE_FORMAT_SUFFIXES) or is_explicit_log(name)


def is_explicit_log(name: str) -> bool:
    """Return whether a name identifies a log by more than its format, as `train.log` and `stdout.txt` do."""
    return re.search(_EXPLICIT_LOG_NAME, name) is not None


def may_be_saved_state(name: str) -> bool:
    """Return whether a file can hold a model or a program's state. Some programs save to `weights.txt`."""
    return not is_log(name) or (name.endswith(".txt") and not is_explicit_log(name))
