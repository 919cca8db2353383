"""Defines which file names denote logs in a checkpoint directory, whose files have no declared kinds."""

from __future__ import annotations

import re

#: The hashes of checkpoints omit these files and are compared between releases, so this pattern must not change.
_EXPLICIT_LOG_NAME = r"\.(log|out|err|lock|pid|wandb)$|tfevents|(^|[._-])(logs?|stdout|stderr)([._-].*)?\.txt$"
#: Formats to which monitors and metric loggers append lines.
_TABLE_SUFFIXES = (".csv", ".jsonl", ".tsv")
#: Formats of settings and notes, which accompany a model or a program's state.
TEXT_SUFFIXES = (".cfg", ".csv", ".ini", ".json", ".jsonl", ".md", ".toml", ".tsv", ".txt", ".yaml", ".yml")


def is_explicit_log(name: str) -> bool:
    """Return whether a name identifies a log by more than its format, as `train.log` and `stdout.txt` do."""
    return re.search(_EXPLICIT_LOG_NAME, name) is not None


def may_be_saved_state(name: str) -> bool:
    """Return whether a file can hold a model or a program's state. Some programs save to `weights.txt`."""
    return not (name.endswith(_TABLE_SUFFIXES) or is_explicit_log(name))
