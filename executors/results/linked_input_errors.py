"""Recognizes the failures that the protection of linked inputs can cause."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

from executors.jobs import logs
from executors.process.linked_inputs import LINKED_INPUTS_FILE
from executors.results.outcome import Failure

SEARCHED_LINES = 30
LINKED_INPUTS_ADVICE = (
    "Some of the job's inputs are read-only links, because the node lacked the disk space or the time to copy them. "
    "File permissions may then apply to root too. Free up disk space on the node, or make the program leave its "
    "inputs unchanged and use only paths for which its user has permission."
)
_ACCESS_ERROR = re.compile(
    r"permission ?(?:denied|error)|not permitted|read-?only|resource busy|cross-device link|no new privileges"
    r"|cannot be opened|AccessDenied|\bE(?:ACCES|PERM|ROFS|BUSY|XDEV)\b",
    re.IGNORECASE,
)


def add_linked_inputs_advice(failure: Failure, folder: Path) -> Failure:
    """Explain the linked inputs in the error of a job that was denied access to a file. Blocks."""
    if not (folder / LINKED_INPUTS_FILE).exists():
        return failure
    last_output = logs.read_last_output_lines(folder, SEARCHED_LINES)
    if _ACCESS_ERROR.search(failure.error) or _ACCESS_ERROR.search(last_output):
        return replace(failure, error=f"{failure.error}\n{LINKED_INPUTS_ADVICE}")
    return failure
