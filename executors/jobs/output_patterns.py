"""Matches the regular expressions of job templates against job output, with a time limit.

Catastrophic backtracking can make a match on one long line run indefinitely. Unlike `re`, the `regex` module supports
timeouts and lets other threads run during a match. Only the start of each output line is matched.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence

import regex

from executors.text import terminal
from statemachine.settings.templates import Template

#: Only this many characters at the start of a line are matched.
MAX_LINE_CHARS = 1024
#: CPU time limit for matching one line, in seconds.
LINE_TIMEOUT_S = 0.5
#: To detect slow patterns, long test lines are built from these samples and from words in the pattern.
SAMPLES = ("1", "a", " ", ".", "1 ", "a ", "1.", "a1", "=1 ", "1, ")
MAX_WORDS = 8
#: Prefix of the warnings that the agent writes to a job's stderr.log. These lines are not treated as job output.
PROGRESS_WARNING_PREFIX = "ringrift: progress is not known: "
#: Detects terminal escape codes in a pattern: the escape character, or a color code without it.
_ESCAPE_CODE = regex.compile(r"\x1b|\\(?:x1b|033|u001b|N\{ESC)|\\\[[0-9;]+m", regex.IGNORECASE)
_WORD = regex.compile(r"[A-Za-z_]{2,32}")
#: The parts of a pattern that do not stand for themselves: group headers, classes, counts and optional characters.
_SYNTAX = regex.compile(
    r"\\(?P<escaped>[^A-Za-z0-9])|\(\?P?<\w+>|\(\?[a-zA-Z-]*[:)]|\(\?<?[=!]|\[\^?\]?(?:\\.|[^\]])*\]"
    r"|\\x[0-9a-fA-F]{2}|\\\w(?:\{[^}]*\})?|\{[\d,]*\}|[^\\][?*]|[()|^$.+?*]"
)
_OPTIONAL_GROUP = regex.compile(r"\\.(*SKIP)(*FAIL)|(?P<group>\((?:\\.|\[(?:\\.|[^\]])*+\]|[^()\\]|(?&group))*+\))[?*]")
#: Each keyword costs the shim one search through all discarded output.
KEYWORDS_PER_PATTERN = 2


def describe_slow_regexes(template: Template) -> list[str]:
    """Return an error for each template pattern that is too slow on a non-matching line. Blocks for a few seconds.

    A slow pattern is harmless at run time but would never match, so it is reported when the template is saved.
    """
    patterns = (("progress", template.progress), ("summary", template.summary), ("transient", template.transient))
    return [
        f"{field} {text!r} backtracks for too long on a long line; replace .* and nested repetitions with a more "
        "specific expression, such as [^0-9]*"
        for field, text in patterns
        if text and _is_slow_pattern(text)
    ]


def _is_slow_pattern(pattern: str) -> bool:
    compiled = regex.compile(pattern)
    words = list(dict.fromkeys(_WORD.findall(pattern)))[:MAX_WORDS]
    try:
        for sample in (*SAMPLES, *words, *(f"{word}=1 " for word in words)):
            # Append the pattern, because a line without its literal parts is rejected without backtracking.
            compiled.search((sample * MAX_LINE_CHARS)[:MAX_LINE_CHARS] + pattern, timeout=LINE_TIMEOUT_S)
    except TimeoutError:
        return True
    return False


def list_keywords(pattern: str) -> list[str]:
    """Return the longest words of a pattern, or else its punctuation. A matching line probably contains one of them.

    Words are preferred to longer text, because color codes can come between them.
    """
    words = _list_literal_words(_OPTIONAL_GROUP.sub(" ", pattern)) or _list_literal_words(pattern)
    return sorted(dict.fromkeys(words), key=len, reverse=True)[:KEYWORDS_PER_PATTERN]


def _list_literal_words(pattern: str) -> list[str]:
    literal_text = _SYNTAX.sub(lambda syntax: syntax["escaped"] or " ", pattern)
    return regex.findall(r"\w{2,}", literal_text) or literal_text.split()


def list_template_keywords(template: Template) -> list[str]:
    """Return the keywords of the lines from which a template reads a result or progress."""
    return list(dict.fromkeys(list_keywords(template.summary) + list_keywords(template.progress)))


def split_output_lines(pattern: regex.Pattern[str], output: str) -> list[str]:
    """Split output into lines as a terminal displays them, or into raw lines if the pattern matches escape codes."""
    output_lines = output.splitlines() if _ESCAPE_CODE.search(pattern.pattern) else terminal.split_visible_lines(output)
    return [line for line in output_lines if not line.startswith(PROGRESS_WARNING_PREFIX)]


def find_last_match(pattern: regex.Pattern[str], lines: Sequence[str], within_s: float) -> regex.Match[str] | None:
    """Return the match in the last matching line. Search backwards for at most `within_s` seconds."""
    try:
        return find_first_match(pattern, reversed(lines), within_s)
    except TimeoutError:
        return None


def iter_lines_of_blocks_backwards(pattern: regex.Pattern[str], blocks: Iterable[bytes]) -> Iterator[str]:
    """Yield the lines of each block from the last to the first, as `split_output_lines` presents them."""
    for block in blocks:
        yield from reversed(split_output_lines(pattern, block.decode("utf-8", "replace")))


def find_first_match(pattern: regex.Pattern[str], lines: Iterable[str], within_s: float) -> regex.Match[str] | None:
    """Return the match in the first matching line. Raises TimeoutError after `within_s` seconds of matching.

    Only the CPU time of the pattern counts, so the result depends neither on the machine's load nor on its disk.
    """
    used_s = 0.0
    for line in lines:
        started_s = time.thread_time()
        if match := search_line_with_timeout(pattern, line):
            return match
        used_s += time.thread_time() - started_s
        if used_s > within_s:
            raise TimeoutError(f"the search for {pattern.pattern!r} exceeded {within_s:g} s of CPU time")
    return None


def search_line_with_timeout(pattern: regex.Pattern[str], line: str) -> regex.Match[str] | None:
    """Search the start of a line. Return None if there is no match or the search times out."""
    try:
        return pattern.search(line[:MAX_LINE_CHARS], timeout=LINE_TIMEOUT_S)
    except TimeoutError:
        return None


def any_line_matches(pattern: str, text: str) -> bool:
    """Return whether any line of the text matches the pattern."""
    compiled = regex.compile(pattern)
    return any(search_line_with_timeout(compiled, line) for line in text.splitlines())
