"""Logs to standard error in logfmt, with one line of `key=value` pairs per event, or in plain text on a terminal.

Callers pass a format such as `"event=NAME key=%s"` and the raw values. The formatter quotes the values.
"""

from __future__ import annotations

import json
import logging
import re
import shutil
import sys
import textwrap
import time
import traceback
from pathlib import Path

from ringrift_cluster.node.log_file import RotatingStreamHandler, find_log_file

#: Matches values that need no quotes: printable ASCII except space, `"` and `=`.
UNQUOTED_VALUE = re.compile(r"[!#-<>-~]+")
#: Matches one pair of a formatted message.
PAIR = re.compile(r'(\w+)=("(?:[^"\\]|\\.)*"|\S*)')
#: The keys whose values are sentences.
SENTENCE_KEYS = ("detail", "reason", "text", "error")
#: The sentences for the events at level INFO that a terminal shows. It shows the others only at level DEBUG.
TERMINAL_SENTENCES = {
    "said": "{}",
    "announcement": "{}",
    "hangup": "The node received SIGHUP: {}",
    "join_waits": "The node is waiting to join the cluster: {}",
    "node_leaving": "The node is stopping",
    "node_begins_anew": "The node is restarting",
    "handed_over": "The node's files have been copied to other nodes",
}


def format_log_value(value: object) -> str:
    """Format a log value, quoted as a JSON string if needed. An exception with no message shows its class name."""
    text = str(value)
    if not text and isinstance(value, BaseException):
        text = type(value).__name__
    return text if UNQUOTED_VALUE.fullmatch(text) else json.dumps(text)


class LogfmtFormatter(logging.Formatter):
    """Formats records as `time level node logger event key=value`, with any traceback as a field on the same line."""

    def __init__(self, node_id: str) -> None:
        super().__init__()
        self._node = format_log_value(node_id)

    def format(self, record: logging.LogRecord) -> str:
        timestamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
        head = f"time={timestamp}.{int(record.msecs):03d}Z level={record.levelname.lower()} node={self._node}"
        line = f"{head} logger={format_log_value(record.name)} {_format_event_message(record)}"
        if record.exc_info and record.exc_info[1] is not None:
            line += f" trace={format_log_value(''.join(traceback.format_exception(record.exc_info[1])).strip())}"
        return line


class TerminalFormatter(logging.Formatter):
    """Formats records as `local time, LEVEL, event in words: explanation (key=value)`, followed by any traceback."""

    def format(self, record: logging.LogRecord) -> str:
        values = dict(PAIR.findall(_format_event_message(record)))
        event = values.pop("event")
        sentences = [_unquote_printable_value(values.pop(key)) for key in SENTENCE_KEYS if key in values]
        message = ": ".join(sentences if event == "said" else [event.replace("_", " "), *sentences])
        if record.levelno == logging.INFO and event in TERMINAL_SENTENCES:
            message = TERMINAL_SENTENCES[event].format(": ".join(sentences))
        elif values:
            message += f" ({' '.join(f'{key}={value}' for key, value in values.items())})"
        level = f"{record.levelname}: " if record.levelno > logging.INFO else ""
        lines = [f"{time.strftime('%H:%M:%S', time.localtime(record.created))}  {level}{message}"]
        if record.levelno == logging.INFO and event in TERMINAL_SENTENCES:
            columns = shutil.get_terminal_size().columns
            lines = textwrap.wrap(
                lines[0], columns, subsequent_indent="  ", break_long_words=False, break_on_hyphens=False
            )
        if record.exc_info and record.exc_info[1] is not None:
            trace = "".join(traceback.format_exception(record.exc_info[1]))
            lines += [f"    {line if line.isprintable() else json.dumps(line)}" for line in trace.splitlines()]
        return "\n".join(lines)


class TerminalFilter(logging.Filter):
    """Passes warnings, and the other records that a person needs. A waiting node says the same thing only once."""

    def __init__(self) -> None:
        super().__init__()
        self._last_wait = ""

    def filter(self, record: logging.LogRecord) -> bool:
        if record.levelno > logging.INFO:
            return True
        values: dict[str, str] = dict(PAIR.findall(_format_event_message(record)))
        if values["event"] != "join_waits":
            return values["event"] in TERMINAL_SENTENCES
        previous_wait, self._last_wait = self._last_wait, values.get("reason") or values.get("error", "")
        return self._last_wait != previous_wait


def _unquote_printable_value(value: str) -> str:
    """Remove the quotes of a value, unless it has control characters, which must not reach the terminal."""
    text: str = json.loads(value) if value.startswith('"') else value
    return text if text.isprintable() else value


def _format_event_message(record: logging.LogRecord) -> str:
    template, values = record.msg, record.args
    if not (isinstance(template, str) and template.startswith("event=") and isinstance(values, tuple)):
        # A free-form message from a library.
        return f"event=said text={format_log_value(record.getMessage())}"
    # `%d` and `%.1f` take numbers, which need no quotes.
    return template % tuple([value if isinstance(value, int | float) else format_log_value(value) for value in values])


def configure_logging(node_id: str, level: str, data_dir: Path) -> None:
    """Send the process's log lines to standard error."""
    log_path = find_log_file(sys.stderr, (data_dir, Path()))
    handler = RotatingStreamHandler(sys.stderr, log_path) if log_path else logging.StreamHandler(sys.stderr)
    handler.setFormatter(TerminalFormatter() if sys.stderr.isatty() else LogfmtFormatter(node_id))
    if sys.stderr.isatty() and level != "DEBUG":
        handler.addFilter(TerminalFilter())
    root = logging.getLogger()
    root.handlers[:] = [handler]
    root.setLevel(level)
    # These libraries log a line for each request. Requests are counted in /metrics instead.
    for library in ("httpx", "httpcore", "uvicorn", "pysyncobj"):
        logging.getLogger(library).setLevel(logging.WARNING)
