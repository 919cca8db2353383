"""Tells the shim which files a finished program will publish.

The shim imports this module, so its rules apply here too.
"""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

if TYPE_CHECKING or __package__:
    from executors.process import shim_files
else:
    import shim_files

#: A file with such an extension is about to be renamed.
TEMPORARY_EXTENSIONS = ("tmp", "part", "partial")
#: An output of any other kind may be data for a later stage.
AUXILIARY_KINDS = ("log", "logs", "report", "reports")


class OutputPaths:
    """The outputs that result.json lists, or else those of the template. `shim_client.OutputPattern` has the fields."""

    def __init__(self, job_dir: str, order: dict[str, Any]) -> None:
        self._job_dir = os.path.realpath(job_dir)
        self._has_result_command = bool(order.get("result"))
        self.patterns: list[dict[str, Any]] = order.get("outputs", [])
        result = shim_files.read_json_record(f"{job_dir}/result.json")
        if result is not None:
            self.patterns = [pattern for pattern in self.patterns if not pattern["is_rule"]]
            self.patterns += _list_result_patterns(result)

    def make_relative(self, path: str) -> str:
        return os.path.relpath(os.path.realpath(path), self._job_dir)

    def is_output(self, relative_path: str) -> bool:
        """Return whether a file is an output that must be complete."""
        stem, _, extension = relative_path.rpartition(".")
        if extension in TEMPORARY_EXTENSIONS and self.is_output(stem):
            return True
        kind = self.find_kind(relative_path)
        return kind is not None and not is_auxiliary(relative_path, kind)

    def find_kind(self, relative_path: str) -> str | None:
        """Return the kind of the output to which a file belongs, or None if the file is not published."""
        for pattern in self.patterns:
            glob_parts = os.path.normpath(pattern["glob"]).split("/")
            if _matches_glob(relative_path.split("/"), glob_parts, pattern["is_directory"]):
                return str(pattern["kind"])
        return None

    def may_be_published_later(self, relative_path: str) -> bool:
        """Return whether a result command, which runs after the shim, could list a file that must be complete."""
        if not (self._has_result_command and relative_path.startswith("out/")):
            return False
        return not is_auxiliary(relative_path, self.find_kind(relative_path) or "")

    def find_missing_output(self) -> str:
        """Return the pattern of a required output that does not exist, or ""."""
        from pathlib import Path  # Imported lazily, because it would double the shim's start-up time.

        for pattern in self.patterns:
            try:
                if pattern["is_required"] and not any(Path(self._job_dir).glob(pattern["glob"])):
                    return str(pattern["glob"])
            except (OSError, ValueError):
                continue  # The node reports an invalid path.
        return ""


def is_auxiliary(path: str, kind: str) -> bool:
    """A log or a report is useful without its end, and daemons and monitors often keep such a file open."""
    return kind in AUXILIARY_KINDS or (path.endswith(".log") and kind != "games")


def _list_result_patterns(result: dict[str, Any]) -> list[dict[str, Any]]:
    import glob  # Imported lazily, because few jobs leave processes behind.

    try:
        kinds = {"out/" + glob.escape(output["path"]): output["kind"] for output in result.get("outputs", ())}
    except (KeyError, TypeError):
        return []  # The node reports an invalid result.
    return [{"glob": path, "kind": kind, "is_required": True, "is_directory": True} for path, kind in kinds.items()]


def _matches_glob(parts: list[str], glob_parts: list[str], is_directory: bool) -> bool:
    """Match like `Path.glob`, but without the file. The pattern of a directory also matches everything inside it."""
    from fnmatch import fnmatchcase  # Imported lazily, because few jobs leave processes behind.

    if not glob_parts:
        return is_directory or not parts
    if glob_parts[0] == "**":
        return any(_matches_glob(parts[start:], glob_parts[1:], is_directory) for start in range(len(parts) + 1))
    if not parts or not fnmatchcase(parts[0], glob_parts[0]):
        return False
    return _matches_glob(parts[1:], glob_parts[1:], is_directory)
