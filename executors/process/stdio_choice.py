"""Chooses between a pipe and a file for each stream. The shim imports this module, so its rules apply here too.

The shim copies a pipe with a delay, so a program that reads its own log would miss its last lines without any error.
With `stdio = "auto"`, such a program therefore gets the log itself as its descriptor. The shim makes this choice,
because only the job's machine has the scripts.
"""

# pathlib would double the shim's start-up time.
# ruff: noqa: PTH118

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence
    from typing import Any

if TYPE_CHECKING or __package__:
    from executors.process import log_files
else:
    import log_files

DESCRIPTORS = {"stdout": 1, "stderr": 2}
SCRIPT_SUFFIXES = (".py", ".sh", ".bash", ".js", ".mjs", ".cjs", ".pl", ".rb")
COMMENT_PREFIXES = ("#", "//")
MAX_SCRIPTS, MAX_SCRIPT_BYTES = 8, 256 * 1024
SHELL_PUNCTUATION = str.maketrans(dict.fromkeys("\"';&|()", " "))


def choose_file_streams(job_dir: str, order: dict[str, Any]) -> set[str]:
    """Return the streams that the program writes directly to their logs."""
    # The field is optional, because during an upgrade the node process may be older than this file.
    stdio = order.get("stdio", "pipes")
    if stdio != "auto":
        return set(DESCRIPTORS) if stdio == "files" else set()
    texts = [*order["argv"], *_read_scripts(order["argv"], order["cwd"])]
    lines = (line for text in texts for line in text.splitlines())
    source = "\n".join(line for line in lines if not line.lstrip().startswith(COMMENT_PREFIXES))
    return {
        stream
        for stream in DESCRIPTORS
        if _names_log(source, stream, job_dir, order["cwd"]) and not _may_truncate_stream(source, stream)
    }


def runs_nodejs(argv: Sequence[str]) -> bool:
    names = (word.rpartition("/")[2] for word in _split_into_words(argv))
    return any(name in ("node", "nodejs", "npm", "npx") or name.endswith((".js", ".mjs", ".cjs")) for name in names)


def _split_into_words(argv: Sequence[str]) -> list[str]:
    return " ".join(argv).translate(SHELL_PUNCTUATION).split()


def _read_scripts(argv: Sequence[str], cwd: str) -> list[str]:
    """Return the text of the scripts that a command names, also inside `sh -c`."""
    script_paths = [word for word in (*argv, *_split_into_words(argv)) if word.endswith(SCRIPT_SUFFIXES)]
    scripts = []
    for path in [*argv[:1], *script_paths[:MAX_SCRIPTS]]:
        try:
            content = log_files.read_start_of_file(os.path.join(cwd, path), MAX_SCRIPT_BYTES)
        except (OSError, ValueError):
            continue  # The start of the program reports an unusable path.
        if path.endswith(SCRIPT_SUFFIXES) or content.startswith(b"#!"):
            scripts.append(content.decode("utf-8", "replace"))
    return scripts


def _names_log(source: str, stream: str, job_dir: str, cwd: str) -> bool:
    """A file of the same name in another directory, such as `out/stdout.log`, does not count."""
    if f"{stream}.log" not in source:
        return False
    import re  # Imported lazily, because it slows the start of every shim, and few programs name their log.

    prefixes = [re.escape(f"{job_dir}/"), r"(?i:job_dir)\W{0,4}/", r"\.\./"]
    if os.path.normpath(cwd) == os.path.normpath(job_dir) or "RINGRIFT_JOB_DIR" in source:
        prefixes += [r"(?<![\w./-])(?:\./)?", r"(?i:[pc]wd)\W{0,6}/"]
    return any(re.search(rf"{prefix}{stream}\.log\b", source) for prefix in prefixes)


def _may_truncate_stream(source: str, stream: str) -> bool:
    """After `2>&1`, the path of either stream leads to the log of stdout."""
    aliases = list(DESCRIPTORS) if f">&{DESCRIPTORS[stream]}" in source else [stream]
    return any(f"/dev/{alias}" in source or f"/fd/{DESCRIPTORS[alias]}" in source for alias in aliases)
