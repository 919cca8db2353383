"""The command `cluster backup`, which saves the state and the files of a cluster."""

from __future__ import annotations

import shutil
import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, redirect_stdout
from pathlib import Path
from typing import Annotated

import click
from click.exceptions import Exit
from msgspec import Struct

from executors.storage.disk_errors import diagnose_error
from ringrift_cluster.cli.commands.backup_destination import (
    BackupDestination,
    describe_destination,
    open_backup_destination,
)
from ringrift_cluster.cli.commands.backup_files import FileCopier, IncompleteBackupError
from ringrift_cluster.cli.commands.backup_output import (
    format_file_table,
    format_missing_files,
    report_missing_files,
    show_transfer_progress,
)
from ringrift_cluster.cli.commands.backup_snapshot import ClusterSnapshot, download_snapshot
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_UNAVAILABLE, EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.format import format_byte_size
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.raft.backup_archive import ArchiveWriter
from statemachine.artifacts.backups import BackupArtifact
from statemachine.snapshot_format import SnapshotDamaged, SnapshotHeader

#: How long a download is retried without progress. The node may first have to get the file from behind NAT.
DOWNLOAD_RETRY_S = 600.0


class BackupSummary(Struct, frozen=True):
    """A verified backup file, and the last Raft log entry that its state includes."""

    file: str
    cluster_id: str
    index: int
    term: int
    digest: str
    rows: int
    size_bytes: int
    #: The artifacts in the backup, and the artifacts that could not be fetched.
    files: tuple[BackupArtifact, ...] = ()
    missing: tuple[BackupArtifact, ...] = ()


class _WrittenBackup(Struct, frozen=True):
    header: SnapshotHeader
    size_bytes: int
    #: The lines that describe the files.
    description: Sequence[Printable]
    #: Only filled for --json, because the list grows with the cluster.
    files: tuple[BackupArtifact, ...] = ()
    missing: tuple[BackupArtifact, ...] = ()


def back_up_cluster(
    call: CliContext,
    file: Annotated[
        str,
        Argument(
            parser=click.Path(),
            help="Output file, or - for stdout. An existing file is replaced once the backup is complete.",
        ),
    ],
    state_only: Annotated[
        bool,
        Option(
            "--state-only",
            help="Omit all files. Such a backup never replaces a backup with files.",
            excludes="--with-files --allow-missing",
        ),
    ] = False,
    with_files: Annotated[bool, Option("--with-files", "--all-files", help="Include all files. The default.")] = False,
    allow_missing: Annotated[
        bool,
        Option(
            "--allow-missing",
            help="Omit the files that cannot be fetched. Such a backup never replaces a backup that has one of them.",
        ),
    ] = False,
) -> None:
    """Back up the cluster state and all files.

    The backup contains every model, training state, game and code version, and every change that was acknowledged
    before the command started. It is verified, written under a temporary name, and then renamed. A symbolic link is
    followed. If the destination is stdout, a pipe or a device, the summary goes to stderr.

    Exit code 3 means that the cluster or one of its files is unavailable. An existing backup with the same name is
    kept, and a stream has received an unfinished backup, which cannot be restored.
    """
    label = describe_destination(file)
    try:
        with open_backup_destination(file) as destination:
            if state_only:
                backup = _write_state(call, destination)
            else:
                backup = _write_state_and_files(call, destination, allow_missing=allow_missing)
    except IncompleteBackupError as error:
        raise _fail_on_missing_files(error.missing) from error
    except SnapshotDamaged as error:
        raise fail(
            f"the downloaded backup is incomplete or corrupt: {error}; run the command again.", EXIT_UNAVAILABLE
        ) from error
    except OSError as error:
        problem = diagnose_error(Path(file), error)
        raise fail(f"the backup cannot be written to {label}: {problem}.", EXIT_USAGE) from error
    header = backup.header
    summary = BackupSummary(
        file=label,
        cluster_id=header.cluster_id,
        index=header.index,
        term=header.term,
        digest=header.chain.hex(),
        rows=sum(header.rows.values()),
        size_bytes=backup.size_bytes,
        files=backup.files,
        missing=backup.missing,
    )
    report_missing_files(backup.missing)
    with redirect_stdout(sys.stdout if destination.path else sys.stderr):
        call.emit(summary, lambda _: [*_format_backup_summary(summary), *backup.description])


def _write_state(call: CliContext, destination: BackupDestination) -> _WrittenBackup:
    destination.refuse_to_replace_backup_with_files()
    with call.connect() as client, download_snapshot(client, destination.directory) as snapshot:
        snapshot.file.seek(0)
        shutil.copyfileobj(snapshot.file, destination.out)
        return _WrittenBackup(snapshot.header, snapshot.file.tell(), ["the backup has no models, games or code"])


def _write_state_and_files(call: CliContext, destination: BackupDestination, *, allow_missing: bool) -> _WrittenBackup:
    with ExitStack() as resources:
        client = resources.enter_context(call.connect())

        def take_snapshot() -> ClusterSnapshot:
            return resources.enter_context(download_snapshot(client, destination.directory))

        snapshot = take_snapshot()
        destination.require_free_space(sum(file.size_bytes for file in snapshot.iter_files()))
        download_client = resources.enter_context(call.connect(retry_s=DOWNLOAD_RETRY_S, report_slow_requests=False))
        progress = resources.enter_context(show_transfer_progress("backing up"))
        archive = ArchiveWriter(destination.out)
        copier = FileCopier(client, download_client, archive, progress, allow_missing=allow_missing)
        snapshot = copier.copy_files(snapshot, take_snapshot)
        if copier.missing:
            destination.refuse_to_replace_only_copies(copier.missing)

        def iter_files() -> Iterator[BackupArtifact]:
            return map(snapshot.describe_file, copier.iter_copied_files(snapshot))

        missing = tuple(copier.missing.values())
        archive.finish(snapshot.file, iter_files, missing)
        files = tuple(iter_files()) if call.as_json else ()
        return _WrittenBackup(snapshot.header, archive.size_bytes, format_file_table(iter_files()), files, missing)


def _fail_on_missing_files(missing: Sequence[BackupArtifact]) -> Exit:
    heading = "no backup was written, because these files cannot be fetched:"
    advice = (
        "Start a node that has them, or add --allow-missing to write a backup without them. To give up a lost file, "
        "run `ringrift-node artifacts remove DIGEST`."
    )
    return fail("\n".join([heading, *format_missing_files(missing), advice]), EXIT_UNAVAILABLE)


def _format_backup_summary(summary: BackupSummary) -> Iterator[str]:
    yield f"{summary.file} contains cluster {summary.cluster_id} as of Raft log entry {summary.index}"
    yield f"{summary.rows} rows, {format_byte_size(summary.size_bytes)}"
    yield f"digest {summary.digest}"
