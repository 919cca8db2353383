"""Writes the results of commands to the user's disk. One archive can have the directories of several lines."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from executors.storage import directory_archive
from executors.storage.tar_extraction import TreeArchiveError
from ringrift_cluster.client import existing_files
from ringrift_cluster.client.artifact_reader import ArtifactReader, WantedFile
from ringrift_cluster.client.download_report import DownloadReport
from ringrift_cluster.client.errors import Invalid, NotFound
from ringrift_cluster.client.operations.transfers import report_absent_file
from ringrift_cluster.client.session import Flow, Session
from ringrift_cluster.protocol.outputs import OutputFile
from ringrift_cluster.protocol.problems import ProblemDocument
from statemachine.generated_ids import build_result_directory_name

#: The results of an unsuccessful job are kept apart, under the job's ID. They would otherwise match a pattern such as
#: `*/result.txt`, and be in the way of the results of a retry.
FAILED_DIR = "failed"


def deliver_result_directories(
    session: Session, files: Sequence[OutputFile], directory: Path, report: DownloadReport
) -> Flow[None]:
    """Give each line its subdirectory of `directory`, and replace nothing. Raises OSError."""
    lines_by_archive: dict[WantedFile, list[OutputFile]] = {}
    report.omitted_results |= {file.work_id: file.omitted for file in files if file.omitted}
    for file in files:
        lines_by_archive.setdefault(WantedFile(file.digest, file.size_bytes), []).append(file)
    for archive, lines in list(lines_by_archive.items()):
        names = [line.path for line in lines]
        if not any(line.failed_job for line in lines) and _compute_digest(directory, names) == archive.digest:
            for name in names:
                _record_entry(report, directory / name, is_unchanged=True)
            del lines_by_archive[archive]
    reader = ArtifactReader(session, lines_by_archive)
    for lines in lines_by_archive.values():
        directory.mkdir(parents=True, exist_ok=True)
        with TemporaryDirectory(suffix=".part", dir=directory) as scratch:
            try:
                unpacked = yield from _download_and_unpack(reader, Path(scratch))
            except NotFound:
                for line in lines:
                    yield from report_absent_file(session, line, report, may_expire=False)
            else:
                _move_entries(unpacked, [line.path for line in lines if not line.failed_job], directory, report)
                for line in lines:
                    if line.failed_job:
                        _move_results_of_failed_job(unpacked, line, directory / FAILED_DIR, report)


def _move_results_of_failed_job(unpacked: Path, line: OutputFile, directory: Path, report: DownloadReport) -> None:
    name = build_result_directory_name(line.failed_job)
    (unpacked / line.path).rename(unpacked / name)
    directory.mkdir(exist_ok=True)
    _move_entries(unpacked, [name], directory, report)


def deliver_results_of_line(session: Session, file: OutputFile, directory: Path, report: DownloadReport) -> Flow[None]:
    """Write the files of one command into `directory`, and replace nothing. Raises OSError."""
    if file.omitted:
        report.omitted_results[file.work_id] = file.omitted
    directory.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(suffix=".part", dir=directory) as scratch:
        try:
            reader = ArtifactReader(session, [WantedFile(file.digest, file.size_bytes)])
            unpacked = yield from _download_and_unpack(reader, Path(scratch))
        except NotFound:
            yield from report_absent_file(session, file, report, may_expire=False)
            return
        source = unpacked / file.path
        _move_entries(source, sorted(path.name for path in source.iterdir()), directory, report)


def _download_and_unpack(reader: ArtifactReader, scratch: Path) -> Flow[Path]:
    archive, unpacked = scratch / "archive", scratch / "results"
    with archive.open("wb") as output:
        yield from reader.copy_rest_of_file(output)
    try:
        directory_archive.unpack(archive, unpacked)
    except TreeArchiveError as error:
        raise Invalid(ProblemDocument("invalid", str(error))) from error
    return unpacked


def _move_entries(source: Path, names: Sequence[str], directory: Path, report: DownloadReport) -> None:
    """Move files or directories into `directory`, unless identical ones are there. A refusal precedes all moves."""
    existing_names = {name for name in names if os.path.lexists(directory / name)}
    differing_names = (
        name for name in existing_names if _compute_digest(source, [name]) != _compute_digest(directory, [name])
    )
    existing_files.refuse_existing_paths([directory / name for name in sorted(differing_names)])
    for name in names:
        if name not in existing_names:
            (source / name).rename(directory / name)
        _record_entry(report, directory / name, is_unchanged=name in existing_names)


def _record_entry(report: DownloadReport, path: Path, *, is_unchanged: bool) -> None:
    size_bytes = directory_archive.measure_total_bytes(path) if path.exists() else 0  # A link can dangle.
    report.add_path(path, size_bytes, is_unchanged=is_unchanged)
    report.count_delivered_file(0)


def _compute_digest(directory: Path, names: Sequence[str]) -> str:
    """Return the digest of an archive of these entries, or "" if one is missing or cannot be packed."""
    if not all(os.path.lexists(directory / name) for name in names):
        return ""
    return existing_files.hash_directory(directory, only=names)
