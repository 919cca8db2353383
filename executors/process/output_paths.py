"""Finds the files that a finished program will publish and that must be whole.

The shim imports this module, so its rules apply here too.
"""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterator
    from typing import Any

if TYPE_CHECKING or __package__:
    from executors.process import shim_files
else:
    import shim_files

#: A file with the name of an output and one of these suffixes is about to replace that output.
TEMPORARY_SUFFIXES = (".tmp", ".part", ".partial")
#: Only the outputs of these kinds are published even if they are cut off.
LOG_KINDS = ("log", "logs", "report", "reports")


class OutputFiles:
    """The outputs at one moment: those that result.json lists, or else those of the template.

    `order` has the fields of `shim_client.ShimJobSpec`. All paths are relative to the job directory.
    """

    def __init__(self, job_dir: str, order: dict[str, Any]) -> None:
        self._job_dir = job_dir
        self._logs: set[str] = set()
        self.declared_paths: set[str] = set()
        #: The patterns of the required outputs that do not exist.
        self.missing_patterns: list[str] = []
        patterns = order.get("outputs", [])
        result = shim_files.read_json_record(f"{job_dir}/result.json")
        if result is not None:
            patterns = [pattern for pattern in patterns if not pattern["is_rule"]] + _list_result_patterns(result)
        for pattern in patterns:
            self._add_pattern(pattern)
        # The result command runs after the shim, and can list any file in out/.
        may_list_more = bool(order.get("result")) and result is None
        paths = self.declared_paths | (self._list_data_files("out") if may_list_more else set())
        self.are_expected = may_list_more or any(pattern["kind"] not in LOG_KINDS for pattern in patterns)
        #: The size and the modification time of each file.
        self.versions = {path: _read_file_version(f"{job_dir}/{path}") for path in paths}

    def _add_pattern(self, pattern: dict[str, Any]) -> None:
        paths = list(self._find_matches(pattern["glob"]))
        if pattern["is_required"] and not paths:
            self.missing_patterns.append(pattern["glob"])
        if pattern["kind"] in LOG_KINDS:
            self._logs.update(paths)
            return
        paths += [path for suffix in TEMPORARY_SUFFIXES for path in self._find_matches(pattern["glob"] + suffix)]
        for path in paths:
            if pattern["is_directory"] or not os.path.isdir(f"{self._job_dir}/{path}"):  # noqa: PTH112
                self.declared_paths |= self._list_data_files(path)

    def _find_matches(self, pattern: str) -> Iterator[str]:
        from pathlib import Path  # Imported lazily, because it would double the shim's start-up time.

        try:
            for path in Path(self._job_dir).glob(pattern):
                yield os.path.normpath(path.relative_to(self._job_dir))
        except (OSError, ValueError, NotImplementedError):
            return  # The node reports an invalid path.

    def _list_data_files(self, path: str) -> set[str]:
        """Return a file or the files in a directory, except those that an earlier pattern has declared as logs."""
        root = f"{self._job_dir}/{path}"
        if not os.path.isdir(root):  # noqa: PTH112
            return set() if path in self._logs else {path}
        files = {f"{path}{folder[len(root) :]}/{name}" for folder, _, names in os.walk(root) for name in names}
        return files - self._logs


def _read_file_version(path: str) -> tuple[int, int]:
    try:
        status = os.lstat(path)
    except OSError:
        return 0, 0
    return status.st_size, status.st_mtime_ns


def _list_result_patterns(result: dict[str, Any]) -> list[dict[str, Any]]:
    import glob  # Imported lazily, because few jobs leave processes behind.

    try:
        return [
            {
                "glob": "out/" + glob.escape(output["path"]),
                "kind": output["kind"],
                "is_required": True,
                "is_directory": True,
            }
            for output in result.get("outputs", ())
        ]
    except (KeyError, TypeError):
        return []  # The node reports an invalid result.
