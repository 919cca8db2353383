"""Builds the error message of a failed job from the end of its output.

The first line states the error, because listings and events show only the start of a message. It is followed by the
last lines of output, where Python and most other programs print the cause.
"""

from __future__ import annotations

import re

#: Maximum summary length. It leaves space for a prefix, such as the number of restarts.
MAX_CHARS = 3500
MAX_LINE_CHARS = 500
MAX_LINES = 20

TRACEBACK = "Traceback (most recent call last):"
#: The errors of Gloo, NCCL and torch's store in a worker that has lost its connection to another worker.
PEER_ERROR = re.compile(
    r"Connection (?:closed|reset) by (?:remote )?peer|ncclRemoteError|remote process exited|DistNetworkError"
)
#: Matches a line that is worded as an error, unlike a measurement such as "validation error: 0.3".
_ERROR_MESSAGE = re.compile(r"(?:error|exception|fatal)(?:: +[^\d\s]|$)|panicked at|out of memory", re.IGNORECASE)
_ERROR = re.compile(
    r"error|exception|fail|fatal|abort|panic|cannot|can't|could not|unable|no such|not found|invalid|illegal|unknown|"
    r"unrecogni[sz]ed|unexpected|missing|required|refused|denied|killed|out of memory",
    re.IGNORECASE,
)
#: The line with which an evaluation program blames a player. The following lines are that player's error.
_BLAME = re.compile(r"player [ab] cannot play: ")
#: PyTorch marks a warning only with a letter before the date, as in "[W1227 04:41:31.254 socket.cpp:207]".
_WARNING = re.compile(r"(?i:warn)|\bW\d{3,4} \d\d:\d\d:\d\d")
#: Matches a stack frame that a Rust or C++ program prints after its error, such as "4: alloc::raw_vec::handle_error".
_FRAME = re.compile(r"\s*\d+: \S*::")


def summarize_process_failure(exit_description: str, output: str, *, was_killed: bool = False) -> str:
    """Return the exit description, followed by the error line and the last lines of output.

    The output of a killed program ends at an arbitrary point, so the first line quotes it only if it ends in an error.
    """
    lines = output.strip().splitlines()[-MAX_LINES:]
    if not lines:
        return exit_description
    if blame_indexes := [index for index, line in enumerate(lines) if _BLAME.match(line)]:
        # Tests store only the start of an error, and must find the player there.
        return f"{exit_description}: " + "\n".join(lines[blame_indexes[-1] :])[: MAX_CHARS - len(exit_description) - 2]
    error_line = find_error_line(lines) or lines[-1].strip()
    if was_killed and not is_error_message(error_line):
        headline = exit_description
    else:
        headline = f"{exit_description}: {error_line[:MAX_LINE_CHARS]}"
        if len(lines) == 1 and len(lines[0]) <= MAX_LINE_CHARS:
            return headline
    return headline + "\n" + truncate_to_last_lines("\n".join(lines), MAX_CHARS - len(headline) - 1)


def is_error_message(line: str) -> bool:
    """Return whether a line is clearly an error message."""
    return _ERROR_MESSAGE.search(line) is not None and not _WARNING.search(line)


def blames_player(lines: list[str]) -> bool:
    """Return whether an evaluation program has attributed its failure to one of the players."""
    return any(_BLAME.match(line) for line in lines)


def combine_stderr_and_stdout(stderr: str, stdout: str) -> str:
    """Return stderr, combined with the last lines of stdout if stderr contains no error line."""
    if not stdout.strip() or find_error_line(stderr.splitlines()):
        return stderr
    half = MAX_LINES // 2
    stderr_lines, stdout_lines = stderr.strip().splitlines()[-half:], stdout.strip().splitlines()[-half:]
    # A summary without an error line quotes the last line, and programs explain their failure on stderr.
    if any(map(_WARNING.search, stderr_lines)):
        return "\n".join([*stderr_lines, *stdout_lines])
    return "\n".join([*stdout_lines, *stderr_lines])


def find_error_line(lines: list[str]) -> str:
    """Return the exception line of the last traceback, or the last line that looks like an error, or ""."""
    traceback_index = next((n for n in reversed(range(len(lines))) if TRACEBACK in lines[n]), len(lines))
    if frames := lines[traceback_index + 1 :]:
        # Some programs prefix every line, for example with "[rank0]:".
        prefix = lines[traceback_index].partition(TRACEBACK)[0]
        if frames[0].startswith(prefix):
            unprefixed = (line[len(prefix) :] for line in frames)
            if error := next((line for line in unprefixed if line.strip() and not line[0].isspace()), ""):
                return error.strip()
    candidates = (line for line in reversed(lines) if not _FRAME.match(line))
    errors = (line for line in candidates if _ERROR.search(line) and not _WARNING.search(line))
    return next(errors, "").strip(" |")  # Lines of an exception group start with "|".


def truncate_to_last_lines(text: str, max_chars: int) -> str:
    """Return the end of a text within the length limit, starting at a line boundary if possible."""
    if len(text) <= max_chars:
        return text
    end = text[-max_chars:]
    return end.partition("\n")[2] or end
