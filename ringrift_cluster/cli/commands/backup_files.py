"""Downloads the artifacts that belong in a backup into an archive."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from msgspec.structs import replace

from executors.storage.paced_writes import open_paced
from ringrift_cluster.client import Client, NotFound, Refused, Unavailable
from ringrift_cluster.client.operations.files import stream_artifact
from ringrift_cluster.raft.backup_archive import ArchiveWriter, BackupManifest
from statemachine.artifacts.backups import BackupArtifact, BackupSelection, ResumeFiles, select_backup_artifacts
from statemachine.state import State
from statemachine.work.availability import lacks_reliable_copy


def select_all_artifacts(state: State) -> BackupSelection:
    """Select every registered artifact. Retention may delete the additional ones meanwhile, so none is required."""
    selection = select_backup_artifacts(state)
    selected_digests = {file.digest for file in selection.files}
    other_files = [
        BackupArtifact(
            row.digest,
            row.size_bytes,
            f"{row.kind} of {row.config or 'a job'}",
            required=False,
            error="no running node has it" if lacks_reliable_copy(state, row.digest) else "",
        )
        for row in state.artifacts.values()
        if row.digest not in selected_digests
    ]
    return replace(selection, files=(*selection.files, *sorted(other_files, key=lambda file: file.role)))


def download_artifacts_into_archive(
    client: Client, impatient_client: Client, selection: BackupSelection, archive: ArchiveWriter, scratch: Path
) -> BackupManifest:
    """Add the selected artifacts to an archive one at a time, each verified in the file `scratch` first.

    If a config's newest training state cannot be fetched, the archive gets the newest retained state that can.
    `impatient_client` fetches the dispensable files, so that a machine that has just failed does not delay the backup.
    Raises OSError, and ClientError if the cluster cannot be reached or the token is refused.
    """
    wanted = {file.digest: file for file in selection.files}
    included: dict[str, BackupArtifact] = {}
    errors = {file.digest: file.error for file in selection.files if file.error}

    def include_file(file: BackupArtifact) -> None:
        if file.digest in included or file.digest in errors:
            return
        downloader = impatient_client if file.is_dispensable else client
        try:
            _download_artifact_into_archive(downloader, file.digest, archive, scratch)
        except (NotFound, Refused, Unavailable) as error:
            errors[file.digest] = str(error)
        else:
            included[file.digest] = file

    def include_first_available_point(points: Iterable[ResumeFiles]) -> None:
        for point in points:
            for file in point.files:
                include_file(wanted.get(file.digest, file))
            if all(file.digest in included for file in point.files):
                return

    # Retention can delete every state of the snapshot while the backup waits for a file behind a slow link.
    for points in selection.resume_points.values():
        include_first_available_point(point for point in points if point.is_on_storage)
    for file in wanted.values():
        include_file(file)
    for points in selection.resume_points.values():
        include_first_available_point(points)
    files = sorted(included.values(), key=lambda file: not file.required)
    missing = (replace(file, error=errors[digest]) for digest, file in wanted.items() if digest in errors)
    return BackupManifest(files=tuple(files), missing=tuple(missing))


def _download_artifact_into_archive(client: Client, digest: str, archive: ArchiveWriter, scratch: Path) -> None:
    # A backup often runs on a voter, and writes to the disk of its Raft log.
    with open_paced(scratch) as download:
        client.run(stream_artifact(client.session, digest, download))
    archive.add_artifact(digest, scratch)
    scratch.unlink()
