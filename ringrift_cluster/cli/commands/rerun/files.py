"""Gets the inputs and the checkpoint of a job for a local rerun."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Mapping, Sequence
from enum import StrEnum
from pathlib import Path

from executors.text.plurals import format_count, format_names
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_USAGE, fail
from ringrift_cluster.cli.render.format import format_byte_size
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.client import Client
from ringrift_cluster.client.artifact_reader import ArtifactReader, WantedFile
from ringrift_cluster.client.destinations import write_via_draft_file
from ringrift_cluster.client.existing_files import compute_digests
from ringrift_cluster.protocol.reruns import RerunFile, RerunSpec

#: The names of the files of a training window start with this prefix.
WINDOW_PREFIX = "games-"
MAX_LISTED_FILES = 3


class CheckpointChoice(StrEnum):
    JOB = "job"
    LATEST = "latest"
    NONE = "none"


class DownloadDirectory:
    """Downloads artifacts into a directory, and reuses those that an earlier rerun has left there."""

    def __init__(self, client: Client, directory: Path) -> None:
        self._client = client
        self._directory = directory
        directory.mkdir(parents=True, exist_ok=True)

    def fetch(self, digest: str) -> Path:
        return self.fetch_all([WantedFile(digest)])[digest]

    def fetch_all(self, files: Sequence[WantedFile]) -> dict[str, Path]:
        """Return the path of each file, by digest."""
        paths = {file.digest: self._directory / file.digest for file in files}
        # A program can have changed a file through its link in the job directory.
        missing = [file for file in dict.fromkeys(files) if file.digest not in compute_digests(paths[file.digest])]
        reader = ArtifactReader(self._client.session, missing)
        for file in missing:
            with write_via_draft_file(paths[file.digest]) as draft, draft.open("wb") as output:
                self._client.run(reader.copy_rest_of_file(output))
        return paths


def select_inputs_to_download(spec: RerunSpec, replacements: Mapping[str, Path]) -> list[RerunFile]:
    """Return the inputs that the user has not replaced. Exit if one is unavailable, unless it is one of many games."""
    for name, path in replacements.items():
        if not path.exists():
            raise fail(f"invalid --input {name}: {path} does not exist.", EXIT_USAGE)
    if unknown := replacements.keys() - {file.name for file in spec.inputs}:
        names = ", ".join(file.name for file in spec.inputs[-10:]) or "none"
        raise fail(f"invalid --input: {spec.job.job} has no input {min(unknown)!r}; its inputs: {names}.", EXIT_USAGE)
    files = [file for file in spec.inputs if file.name not in replacements]
    available = [file for file in files if not file.problem]
    missing = [file for file in files if file.problem]
    has_games = any(name.startswith(WINDOW_PREFIX) for name in (*replacements, *(file.name for file in available)))
    if required := [file for file in missing if not (has_games and file.name.startswith(WINDOW_PREFIX))]:
        raise fail(
            f"cannot rerun {spec.job.job} without {_describe_missing_files(required)}. Use another file with "
            f"`--input {required[0].name}=PATH`, or rerun a newer job from `ringrift-node jobs list --status failed`.",
            EXIT_NOT_FOUND,
        )
    if missing:
        omitted = format_count(len(missing), "game file")
        print_text(
            f"warning: the rerun lacks {omitted} that the job read: {_describe_missing_files(missing)}", err=True
        )
    return available


def _describe_missing_files(files: list[RerunFile]) -> str:
    return format_names([f"the input {file.name} ({file.problem})" for file in files], MAX_LISTED_FILES)


def select_checkpoint(spec: RerunSpec, choice: CheckpointChoice) -> RerunFile | None:
    """Return the checkpoint to restore. Exit if it is unavailable."""
    if choice is CheckpointChoice.NONE:
        return None
    checkpoint = spec.checkpoint if choice is CheckpointChoice.JOB else spec.latest_checkpoint
    if checkpoint is None and choice is CheckpointChoice.LATEST:
        raise fail(f"{spec.job.work} has no checkpoint; omit --checkpoint.", EXIT_NOT_FOUND)
    latest = spec.latest_checkpoint
    has_other_checkpoint = latest is not None and latest != checkpoint and not latest.problem
    if checkpoint is not None and checkpoint.problem:
        alternative = ", or `--checkpoint latest` to use a newer one" if has_other_checkpoint else ""
        raise fail(
            f"cannot restore the checkpoint {checkpoint.digest[:12]} of {spec.job.job}: {checkpoint.problem}. Add "
            f"`--checkpoint none` to start from the beginning{alternative}.",
            EXIT_NOT_FOUND,
        )
    if has_other_checkpoint:
        print_text("the work item has a newer checkpoint; `--checkpoint latest` starts from it", err=True)
    return checkpoint


def fetch_inputs(
    downloads: DownloadDirectory, files: list[RerunFile], replacements: Mapping[str, Path], run_dir: Path
) -> dict[str, Path]:
    """Return the local path of each input. Raises OSError."""
    if files:
        size = format_byte_size(sum(file.size_bytes for file in files))
        print_text(f"getting {format_count(len(files), 'input')} ({size})", err=True)
    paths_by_digest = downloads.fetch_all([WantedFile(file.digest, file.size_bytes) for file in files])
    paths = {file.name: paths_by_digest[file.digest] for file in files}
    for name, path in replacements.items():
        # A large input may become a hard link, which must not lead to the user's file. Directories are copied later.
        paths[name] = path if path.is_dir() else Path(shutil.copy(path, tempfile.mkdtemp(prefix="input-", dir=run_dir)))
    return paths
