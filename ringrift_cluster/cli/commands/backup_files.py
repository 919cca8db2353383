"""Copies a cluster's files into an archive, until the archive has every file of one snapshot.

The cluster keeps running, so a file of the first snapshot can expire before it is copied. The backup then takes a newer
snapshot, which does not list that file, and copies the files that are new in it. The last snapshot is archived.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing
from itertools import chain, tee

from msgspec.structs import replace

from ringrift_cluster.cli.commands.backup_downloads import FileSources
from ringrift_cluster.cli.commands.backup_output import TransferProgress
from ringrift_cluster.cli.commands.backup_snapshot import ClusterSnapshot, ListedFile
from ringrift_cluster.cli.core.lookups import fetch_if_exists
from ringrift_cluster.client import Client, ClientError, NotFound, Refused, Unavailable
from ringrift_cluster.client.artifact_reader import DIGEST_MISMATCH, ArtifactReader
from ringrift_cluster.client.paths import build_resource_path
from ringrift_cluster.protocol.artifacts import ArtifactInfoQuery, ArtifactView
from ringrift_cluster.raft.backup_archive import ArchiveWriter
from statemachine.artifacts.backups import BackupArtifact
from statemachine.replica import Consistency

#: Each snapshot has fewer new files than the one before, unless the cluster produces them faster than they download.
MAX_SNAPSHOTS = 10


class IncompleteBackupError(Exception):
    """The cluster lists files that cannot be fetched."""

    def __init__(self, missing: list[BackupArtifact]) -> None:
        self.missing = missing


class FileCopier:
    """Fills one archive. Methods raise IncompleteBackupError, ClientError, SnapshotDamaged and OSError."""

    def __init__(
        self,
        client: Client,
        download_client: Client,
        archive: ArchiveWriter,
        progress: TransferProgress,
        *,
        allow_missing: bool,
    ) -> None:
        self._client = client
        self._download_client = download_client
        self._sources = FileSources(download_client)
        self._archive = archive
        self._progress = progress
        self._allow_missing = allow_missing
        #: The files that were copied for earlier snapshots.
        self._copied_digests: set[str] = set()
        #: The files of the current snapshot that the archive lacks, by digest.
        self.missing: dict[str, BackupArtifact] = {}

    def copy_files(self, snapshot: ClusterSnapshot, take_snapshot: Callable[[], ClusterSnapshot]) -> ClusterSnapshot:
        """Copy the files of `snapshot`, or of a newer one from `take_snapshot`, and return that snapshot."""
        for snapshot_count in range(1, MAX_SNAPSHOTS + 1):
            has_expired_files = self._copy_new_files(snapshot)
            if not has_expired_files or snapshot_count == MAX_SNAPSHOTS:
                break
            self._copied_digests.update(file.digest for file in self.iter_copied_files(snapshot))
            snapshot.file.close()
            snapshot = take_snapshot()
        self._require_all_files()
        return snapshot

    def iter_copied_files(self, snapshot: ClusterSnapshot) -> Iterator[ListedFile]:
        return (file for file in snapshot.iter_files() if file.digest not in self.missing)

    def _copy_new_files(self, snapshot: ClusterSnapshot) -> bool:
        """Copy the files that no earlier snapshot had, and return whether any has expired meanwhile."""
        self.missing = {}
        dead_nodes = snapshot.collect_dead_nodes()
        for file in snapshot.iter_files():
            if file.digest in self._copied_digests:
                continue
            if dead_nodes.issuperset(file.holders):
                error = f"no running node has it; it was on {', '.join(file.holders)}" if file.holders else "it is lost"
                self.missing[file.digest] = snapshot.describe_file(file, error)
            else:
                self._progress.total_files += 1
                self._progress.total_bytes += file.size_bytes
        self._require_all_files()
        files = snapshot.iter_files_in_order_of_copying()
        new_files = (
            file for file in files if file.digest not in self._copied_digests and file.digest not in self.missing
        )
        has_expired_files = False
        with closing(self._copy_from_any_holder(new_files)) as failures:
            for file, error in failures:
                if self._is_listed(file):
                    self.missing[file.digest] = failed_file = snapshot.describe_file(file, error)
                    if not self._allow_missing:
                        raise IncompleteBackupError([failed_file])
                else:
                    has_expired_files = True
                    error = "the cluster replaces its files faster than they are downloaded"
                    self.missing[file.digest] = snapshot.describe_file(file, error)
        return has_expired_files

    def _require_all_files(self) -> None:
        if self.missing and not self._allow_missing:
            raise IncompleteBackupError(list(self.missing.values()))

    def _copy_from_any_holder(self, files: Iterable[ListedFile]) -> Generator[tuple[ListedFile, str]]:
        """Copy files, and yield those that fail with their errors."""
        retries = []
        ordered_files, requested_files = tee(self._sources.group_small_files(files))
        reader = ArtifactReader(self._download_client.session, map(self._sources.locate_file, requested_files))
        for file in ordered_files:
            if (error := self._copy_next_file(reader, file)) is None:
                self._progress.advance(files=1)
                continue
            source = self._sources.find_source(file)
            retry = replace(file, holders=tuple(holder for holder in file.holders if holder != source))
            is_corrupt = error.code == DIGEST_MISMATCH
            if is_corrupt and self._sources.find_source(retry):
                retries.append(retry)
            else:
                yield file, f"the copy on {source} is corrupt" if is_corrupt and source else str(error)
        if retries:
            yield from self._copy_from_any_holder(retries)

    def _copy_next_file(self, reader: ArtifactReader, file: ListedFile) -> ClientError | None:
        """Write a file to the archive, and return the error if that file has failed."""
        errors: list[ClientError] = []

        def iter_data_until_error() -> Iterator[bytes | memoryview]:
            is_last = False
            while not is_last:
                try:
                    data, is_last = self._download_client.run(reader.read_piece())
                except (NotFound, Refused, Unavailable) as error:
                    errors.append(error)
                    return
                self._progress.advance(size_bytes=len(data))
                yield data

        pieces = iter_data_until_error()
        if (first_piece := next(pieces, None)) is not None:
            self._archive.add_artifact(file.digest, file.size_bytes, chain([first_piece], pieces))
        return errors[0] if errors else None

    def _is_listed(self, file: ListedFile) -> bool:
        path = f"{build_resource_path('artifacts', file.digest)}/info"
        query = ArtifactInfoQuery(consistency=Consistency.LINEARIZABLE)
        flow = self._client.session.get(path, ArtifactView, query)
        return fetch_if_exists(lambda: self._client.run(flow)) is not None
