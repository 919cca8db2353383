"""Tells the shim which files a finished program will publish.

The shim imports this module, so its rules apply here too.
"""

from __future__ import annotations

import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

if TYPE_CHECKING or __package__:
    from executors.process import log_names, shim_files
else:
    import log_names
    import shim_files

#: A file with such an extension is about to be renamed.
TEMPORARY_EXTENSIONS = ("tmp", "part", "partial")
#: Outputs of these kinds are logs, whatever their names.
LOG_KINDS = ("log", "logs", "report", "reports")
#: The kind of the pattern for `{state}`.
STATE_KIND = "state"
GAME_KINDS = ("games", "records")
MODEL_KINDS = ("model", "heuristic", "training-state")
#: As in `Take.output`, this prefix selects all outputs, or all of one kind.
ALL = "*"


class OutputPaths:
    """The outputs that result.json lists, or else those of the template. `shim_client.OutputPattern` has the fields."""

    def __init__(self, job_dir: str, order: dict[str, Any], result: dict[str, Any] | None = None) -> None:
        """`order` has fields of `shim_client.ShimJobSpec`. `result` takes the place of result.json."""
        self._job_dir = os.path.realpath(job_dir)
        self._has_result_command = bool(order.get("result"))
        self._taken_outputs = order.get("taken_outputs", ())
        self._is_training = order.get("is_training", False)
        self.patterns: list[dict[str, Any]] = order.get("outputs", [])
        if result is None:
            result = shim_files.read_json_record(f"{job_dir}/result.json")
        if result is not None:
            self.patterns = [pattern for pattern in self.patterns if not pattern["is_rule"]]
            self.patterns += _list_result_patterns(result)

    def make_relative(self, path: str) -> str:
        return os.path.relpath(os.path.realpath(path), self._job_dir)

    def is_output(self, relative_path: str) -> bool:
        """Return whether a file is an output that must be complete, or is about to be renamed to one."""
        stem, _, extension = relative_path.rpartition(".")
        if extension in TEMPORARY_EXTENSIONS and self.is_output(stem):
            return True
        return self.must_be_complete(relative_path)

    def must_be_complete(self, relative_path: str) -> bool:
        matches = self._find_outputs(relative_path)
        # A rule that declares the file itself as a log takes precedence over the rules after it.
        if any(pattern["kind"] in LOG_KINDS and path == relative_path for pattern, path in matches[:1]):
            return False
        return any(not self._is_log(relative_path, *match) for match in matches)

    def is_published(self, relative_path: str) -> bool:
        return bool(self._find_outputs(relative_path))

    def may_be_published_later(self, relative_path: str) -> bool:
        """Return whether a result command, which runs after the shim, could list a file that must be complete."""
        if not (self._has_result_command and relative_path.startswith("out/")):
            return False
        if self.is_published(relative_path):
            return self.is_output(relative_path)
        return not relative_path.endswith(".log")  # The command could list any other file as games.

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

    def _find_outputs(self, relative_path: str) -> list[tuple[dict[str, Any], str]]:
        """Return the pattern and the path of each output that is the given file or contains it."""
        parts = relative_path.split("/")
        return [
            (pattern, "/".join(parts[:length]))
            for pattern in self.patterns
            for length in range(1 if pattern["is_directory"] else len(parts), len(parts) + 1)
            if _matches_glob(parts[:length], os.path.normpath(pattern["glob"]).split("/"))
        ]

    def _is_log(self, relative_path: str, pattern: dict[str, Any], output_path: str) -> bool:
        """Return whether a published file may be cut off. What the job declares takes precedence over the name."""
        kind, name = pattern["kind"], relative_path.rpartition("/")[2]
        if kind in LOG_KINDS or (name.endswith(".log") and kind != "games"):
            return True
        if not log_names.is_log(name) or kind in GAME_KINDS or pattern.get("is_counted"):
            return False
        is_in_directory = relative_path != output_path
        # A stage after training turns the training job's directory into the model.
        if is_in_directory and (kind == STATE_KIND or kind in MODEL_KINDS or self._is_training):
            return _is_log_beside_model(name, f"{self._job_dir}/{output_path}", is_state=kind == STATE_KIND)
        return kind not in MODEL_KINDS and not self._is_taken(pattern, output_path)

    def _is_taken(self, pattern: dict[str, Any], output_path: str) -> bool:
        """Return whether another work item may read an output."""
        selectors = (ALL, ALL + pattern["kind"], pattern["kind"], output_path.partition("/")[2], output_path)
        if any(selector in self._taken_outputs for selector in selectors):
            return True
        # The empty selector stands for the first output, and an optional rule may match no file.
        earlier_patterns = self.patterns[: self.patterns.index(pattern)]
        return "" in self._taken_outputs and not any(earlier["is_required"] for earlier in earlier_patterns)


def _is_log_beside_model(name: str, directory: str, *, is_state: bool) -> bool:
    """Return whether a file with the name of a log cannot itself be the model or the state that a directory holds."""
    all_names = [other for _, _, names in os.walk(directory) for other in names]
    data_names = [other for other in all_names if not log_names.is_log(other)]
    if is_state:
        return bool(data_names) or not log_names.may_be_saved_state(name)
    if log_names.may_be_saved_state(name):
        # A `model.txt` can have a `config.json` beside it.
        return any(not other.endswith(log_names.TEXT_SUFFIXES) for other in data_names)
    return any(map(log_names.may_be_saved_state, all_names))


def _list_result_patterns(result: dict[str, Any]) -> list[dict[str, Any]]:
    import glob  # Imported lazily, because few jobs leave processes behind.

    try:
        return [
            {
                "glob": "out/" + glob.escape(output["path"]),
                "kind": str(output["kind"]),
                "is_required": True,
                "is_directory": True,
                "is_counted": bool(output.get("counts")),
            }
            for output in result.get("outputs", ())
        ]
    except (KeyError, TypeError):
        return []  # The node reports an invalid result.


def _matches_glob(parts: list[str], glob_parts: list[str]) -> bool:
    """Match like `Path.glob`, but without the file."""
    from fnmatch import fnmatchcase  # Imported lazily, because few jobs leave processes behind.

    if not glob_parts:
        return not parts
    if glob_parts[0] == "**":
        return any(_matches_glob(parts[start:], glob_parts[1:]) for start in range(len(parts) + 1))
    if not parts or not fnmatchcase(parts[0], glob_parts[0]):
        return False
    return _matches_glob(parts[1:], glob_parts[1:])
