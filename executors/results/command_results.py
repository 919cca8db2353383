"""Selects the results of a user's command, which is a command of `run` or a line of a sweep. All functions block.

The results are the command's output, its directory `out/`, and the files that it has created or changed in its copy of
a project. Nothing is moved or deleted here, so a node that restarts selects the same results again.
"""

from __future__ import annotations

import json
import os
import posixpath
import re
import stat
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from executors.jobs import logs
from executors.process import directory_scans, line_runner
from executors.process.log_files import StoredLog
from executors.storage import secret_files
from executors.storage.directory_archive import ArchiveEntry
from statemachine.generated_ids import build_result_directory_name

#: The limit of the files that are kept from a project's directory. `out/` has no limit.
MAX_TREE_BYTES = 1 << 30
#: The content of a larger file is not searched for credentials, because such a file is data.
MAX_SEARCHED_BYTES = 1 << 20
#: The file among the results that names every omitted file.
OMISSIONS_FILE = "omitted-files.txt"
#: The versions of the files in the job's copy of a project before the command has started.
TREE_VERSIONS_FILE = "tree-versions.json"
MAX_SUMMARY_CHARS = 200

LOG_NAME = re.compile(r"_*std(?:out|err)\.log")


@dataclass
class CommandResults:
    """The entries of one command's directory in an archive."""

    work: str
    #: By their paths below that directory.
    entries: dict[str, ArchiveEntry] = field(default_factory=dict)
    #: The name of each omitted file, followed by the reason.
    omissions: list[str] = field(default_factory=list)
    #: The number of files apart from the logs.
    file_count: int = 0

    def list_archive_entries(self) -> dict[str, ArchiveEntry]:
        directory = build_result_directory_name(self.work)
        return {directory: ArchiveEntry()} | {f"{directory}/{path}": entry for path, entry in self.entries.items()}

    def summarize_omissions(self) -> str:
        """Name as many omitted files as the cluster state stores."""
        summary, count = "", 0
        for omission in self.omissions:
            if count and len(summary) + len(omission) > MAX_SUMMARY_CHARS:
                return f"{summary}, and {len(self.omissions) - count:,} more in {OMISSIONS_FILE}"
            summary, count = f"{summary}, {omission}" if count else omission[-MAX_SUMMARY_CHARS:], count + 1
        return summary

    def add_entry(self, path: str, entry: ArchiveEntry) -> None:
        """Add an entry and its parents. Underscores precede a path that another file has taken."""
        while not self._is_path_free(path, is_directory=entry.is_directory):
            path = f"_{path}"
        self.entries[path] = entry
        while path := posixpath.dirname(path):
            self.entries.setdefault(path, ArchiveEntry())

    def _is_path_free(self, path: str, *, is_directory: bool) -> bool:
        if path in self.entries:
            return is_directory and self.entries[path].is_directory
        parent = posixpath.dirname(path)
        return not parent or self._is_path_free(parent, is_directory=True)

    def omit_file(self, path: str, reason: str) -> None:
        self.omissions.append(f"{path if path.isprintable() else ascii(path)} ({reason})")


def record_tree_versions(folder: Path) -> None:
    """Record the state of the job's copy of a project. Raises OSError."""
    (folder / TREE_VERSIONS_FILE).write_text(json.dumps(directory_scans.list_versions(f"{folder}/tree")))


def select_results_of_last_command(folder: Path, work: str) -> CommandResults:
    """Return the results of the command that has the job's own directories and logs. Raises OSError."""
    if (folder / line_runner.RESULTS_DIR / build_result_directory_name(work)).is_dir():
        # The line runner was killed before it recorded the line's end, or release 0.9.0 has moved the results.
        return select_results_of_ended_line(folder, work, has_tree_files=True)
    results = CommandResults(work)
    _add_out_directory(results, f"{folder}/out", folder)
    try:
        versions = json.loads((folder / TREE_VERSIONS_FILE).read_bytes())
    except FileNotFoundError:
        pass  # The job has no project.
    except ValueError:
        results.omit_file("the working directory", "a power failure has destroyed the list of its original files")
    else:
        _add_changes_of_tree(results, f"{folder}/tree", folder, versions)
    for stream in line_runner.STREAMS:
        _add_log(results, folder, stream)
    return _add_list_of_omissions(results)


def select_results_of_ended_line(folder: Path, work: str, *, has_tree_files: bool) -> CommandResults:
    """Return the results of a line that has ended before its shared job. Raises OSError."""
    results, name = CommandResults(work), build_result_directory_name(work)
    _add_out_directory(results, f"{folder}/{line_runner.RESULTS_DIR}/{name}", folder)
    streams = {path: results.entries.pop(path) for path in line_runner.LOG_NAMES if path in results.entries}
    _add_out_directory(results, f"{folder}/{line_runner.OUTS_DIR}/{name}", folder)
    if has_tree_files:
        _add_changes_of_tree(results, f"{folder}/{line_runner.TREES_DIR}/{name}", folder, {})
    for path, entry in streams.items():
        results.add_entry(path, entry)
    return _add_list_of_omissions(results)


def _add_out_directory(results: CommandResults, root: str, folder: Path) -> None:
    for path, status in directory_scans.scan_directory(root):
        if entry := _select_entry(results, root, f"{folder}/out", path, status):
            results.entries[path] = entry


def _add_changes_of_tree(results: CommandResults, root: str, folder: Path, versions: Mapping[str, list[int]]) -> None:
    changes = [
        (directory_scans.get_version(status)[0], path, status)
        for path, status in directory_scans.scan_directory(root)
        if list(directory_scans.get_version(status)) != versions.get(path)
    ]
    free_bytes = MAX_TREE_BYTES
    # One huge file must not displace the others.
    for size_bytes, path, status in sorted(changes, key=lambda change: change[:2]):
        if size_bytes > free_bytes:
            limit = f"{MAX_TREE_BYTES >> 30} GiB"
            results.omit_file(path, f"the working directory's limit is {limit}; write it to $RINGRIFT_OUT")
        elif (entry := _select_entry(results, root, f"{folder}/tree", path, status)) and not entry.is_directory:
            results.add_entry(path, entry)
            free_bytes -= size_bytes


def _select_entry(
    results: CommandResults, root: str, original_root: str, path: str, status: os.stat_result | None
) -> ArchiveEntry | None:
    """Return the entry for a path, or None if it is no result. The command has seen `root` as `original_root`."""
    source = f"{root}/{path}"
    if status is None:
        results.omit_file(path, "unreadable")
    elif stat.S_ISDIR(status.st_mode):
        if posixpath.basename(path) != directory_scans.GIT_DIR:
            return ArchiveEntry()
        results.omit_file(path, "a Git repository; save its history with `git bundle`")
    elif stat.S_ISLNK(status.st_mode):
        if target := _resolve_link(source, posixpath.dirname(path), (root, original_root)):
            return ArchiveEntry(link_target=target)
        results.omit_file(path, "a link that leads out of its directory")
    elif stat.S_ISREG(status.st_mode):
        if LOG_NAME.fullmatch(path):
            return ArchiveEntry(source, status.st_size)
        return _select_file(results, source, path, status)
    return None


def _select_file(results: CommandResults, source: str, path: str, status: os.stat_result) -> ArchiveEntry | None:
    try:
        with open(source, "rb", buffering=0) as file:  # noqa: PTH123 - pathlib would double the time for a small file
            content = file.read() if status.st_size <= MAX_SEARCHED_BYTES else b""
    except PermissionError:
        results.omit_file(path, "unreadable")
        return None
    if reason := secret_files.detect_secret_in_result(path, content):
        results.omit_file(path, reason)
        return None
    results.file_count += 1
    return ArchiveEntry(source, status.st_size, is_executable=bool(status.st_mode & stat.S_IXUSR))


def _resolve_link(link: str, parent: str, roots: tuple[str, ...]) -> str:
    """Return the target of a link relative to its `parent`, or "" if the target is not below one of `roots`."""
    target = Path(os.path.realpath(link))
    for root in map(os.path.realpath, roots):
        if target.is_relative_to(root):
            return os.path.relpath(target, Path(root, parent))
    return ""


def _add_log(results: CommandResults, folder: Path, stream: str) -> None:
    name = f"{stream}.log"
    with StoredLog(str(folder), stream) as log:
        if not log.end:
            return
        source = folder / name
        is_whole = log.start == 0 and sum(end - start for start, end, _ in log.segments) == log.end
        if not (is_whole and source.is_file() and source.stat().st_size == log.end):
            source = folder / f"joined-{name}"
            with source.open("wb") as file:
                file.writelines(logs.read_chunks(log, log.start))
    if not is_whole:
        results.omit_file(f"a part of {name}", "the node could not store it")
    results.add_entry(name, ArchiveEntry(str(source), source.stat().st_size))


def _add_list_of_omissions(results: CommandResults) -> CommandResults:
    if results.omissions:
        results.omissions.sort()
        content = "".join(f"{omission}\n" for omission in results.omissions).encode()
        results.add_entry(OMISSIONS_FILE, ArchiveEntry(size_bytes=len(content), content=content))
    return results
