"""Shortens the stored error of a work item to one line."""

from __future__ import annotations

import re

from ringrift_cluster.projects.missing_modules import advise_on_missing_module
from statemachine.schema.jobs import Job
from statemachine.schema.work import BLAMELESS, Work, get_last_job_id
from statemachine.state import State
from statemachine.work.gang_members import find_member_that_failed_gang

MAX_ERROR_CHARS = 200

_TRACEBACK = "Traceback (most recent call last):"
_FRAME = re.compile(r'File "([^"<]+)", line ([0-9]+)')
_LIBRARY = re.compile(r"/(?:site|dist)-packages/(?!executors/)|/lib(?:64)?/python[0-9.]+/(?!site-packages/)")
_EXIT_PREFIX = re.compile(r"^the program exited with code [0-9]+: ")


def find_last_job(state: State, item: Work) -> Job:
    """Return the last job of an item that has been assigned. Of a gang, it is the member that caused the failure."""
    return find_member_that_failed_gang(state.jobs, state.jobs[get_last_job_id(item)])


def summarize_item_error(state: State, item: Work) -> str:
    """Return one line about why an item has failed."""
    # The item's reason may cut off the traceback. If the program is not at fault, only that reason has the cause.
    job_error = "" if item.error_class in BLAMELESS else find_last_job(state, item).error
    return summarize_error(job_error or item.reason)


def advise_on_job_error(state: State, job: Job) -> str:
    """Return the remedy if a job has failed on a missing Python module, or else an empty string."""
    item = state.work.get(job.work)
    return advise_on_missing_module(job.error, state.template(item.spec.template), job.peer) if item else ""


def advise_on_item_error(state: State, item: Work) -> str:
    """Like `advise_on_job_error`, for the last job of an item."""
    has_job = item.grants and get_last_job_id(item) in state.jobs
    return advise_on_job_error(state, find_last_job(state, item)) if has_job else ""


def append_advice(message: str, advice: str) -> str:
    """Add advice to the first line of a message, which is all that most views show."""
    headline, line_break, output = message.partition("\n")
    return f"{headline}; {advice}{line_break}{output}" if advice else message


def summarize_error(error: str) -> str:
    """Return the first line of a job's error, or a Python exception with its place: `KeyError: 'lr' (train.py:41)`."""
    headline, _, output = error.partition("\n")
    location = _find_exception_location(headline, output)
    if location:
        headline = _EXIT_PREFIX.sub("", headline)
    if len(headline) > MAX_ERROR_CHARS:
        headline = headline[: MAX_ERROR_CHARS - 3] + "..."
    return f"{headline} ({location})" if location else headline


def _find_exception_location(headline: str, output: str) -> str:
    """Return the innermost frame outside libraries as `FILE:LINE`, or "" if the headline quotes no traceback."""
    last_traceback = output.rpartition(_TRACEBACK)[2]
    frames = _FRAME.findall(last_traceback)
    quoted_error = headline.partition(": ")[2]
    if not frames or not quoted_error or quoted_error not in last_traceback:
        return ""
    own_frames = [(path, line) for path, line in frames if not _LIBRARY.search(path)]
    path, line = (own_frames or frames)[-1]
    # A job runs in a copy of its project, whose directory is named `tree`.
    _, _, path_in_project = path.partition("/tree/")
    name = path_in_project if own_frames and path_in_project else path.rpartition("/")[2]
    return f"{name}:{line}"
