"""Commands to back up the state and the models of a cluster into a file, and to start a new cluster from one."""

from __future__ import annotations

import os
import shlex
import stat
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, redirect_stdout, suppress
from dataclasses import asdict, replace
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, BinaryIO

import click
from msgspec import Struct

from executors.storage.disk_errors import diagnose_error
from executors.storage.durable_files import sync_descriptor, sync_directory
from executors.storage.paced_writes import open_paced
from executors.storage.store import BlobStore
from executors.text.plurals import format_count
from ringrift_cluster.cli.commands import backup_files
from ringrift_cluster.cli.commands.backup_input import open_backup
from ringrift_cluster.cli.commands.downloads import STDOUT, is_stream, open_stream
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_UNAVAILABLE, EXIT_USAGE, fail
from ringrift_cluster.cli.core.file_errors import describe_file_error
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import BackupToRead, Json
from ringrift_cluster.cli.render.format import format_byte_size
from ringrift_cluster.cli.render.output import emit, print_text
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.client import Client
from ringrift_cluster.client.destinations import resolve_symlinks, write_stream_via_draft_file, write_via_draft_file
from ringrift_cluster.config.members import LOOPBACK, Member, SettingsError, normalized_host, parse_member
from ringrift_cluster.raft import backup_archive
from ringrift_cluster.raft.backup_archive import ArchiveWriter, BackupManifest
from statemachine import snapshot_format
from statemachine.artifacts.backups import BackupArtifact, BackupSelection, select_backup_artifacts
from statemachine.snapshot_format import SnapshotDamaged, SnapshotHeader
from statemachine.types import VoterInfo

if TYPE_CHECKING:
    from ringrift_cluster.raft.recovery import RecoveredClusterInfo

#: How long to retry an artifact download. The node may first have to fetch the file from another node or a bucket.
DOWNLOAD_RETRY_S = 600.0
#: The same for loss curves, which are small.
DISPENSABLE_RETRY_S = 10.0
#: More optional files than this with one role, such as the loss curves of a config, share a row of the summary.
MAX_LISTED_FILES = 10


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


def back_up_cluster(
    call: CliContext,
    file: Annotated[
        str,
        Argument(
            parser=click.Path(),
            help="Output file, or - for stdout. An existing file is replaced once the backup is complete.",
        ),
    ],
    with_files: Annotated[
        bool,
        Option("--with-files", help="Include champions, kept models, training state, loss curves and the code in use."),
    ] = False,
    all_files: Annotated[
        bool, Option("--all-files", help="Like --with-files, but also include the games and all other stored files.")
    ] = False,
    allow_missing: Annotated[
        bool, Option("--allow-missing", help="With --with-files, write the backup even if a file is unavailable.")
    ] = False,
) -> None:
    """Back up the cluster state to a file. Models and code can be included.

    The backup contains every change that was acknowledged before the command started. It is written under a temporary
    name, verified, and then renamed. A symbolic link is followed. For stdout, a pipe or a device, the backup is
    prepared in TMPDIR and then copied, and the summary goes to stderr.

    Exit code 3 means that the cluster or a required file is unavailable. An existing backup with the same name is kept.
    """
    with_files = with_files or all_files
    if allow_missing and not with_files:
        raise fail("--allow-missing applies only to a backup with files; add --with-files.", EXIT_USAGE)
    manifest, is_streamed = BackupManifest(), is_stream(file)
    label = "stdout" if file == STDOUT else file
    try:
        with (
            _write_backup_stream_via_draft(file, label) if is_streamed else _write_backup_file_via_draft(file) as draft
        ):
            with call.connect() as client:
                header = _download_and_verify_snapshot(client.backup(), draft)
            if with_files:
                selection = _select_all_files(draft) if all_files else _read_backup_selection(header, draft)
                with (
                    call.connect(retry_s=DOWNLOAD_RETRY_S) as client,
                    call.connect(retry_s=DISPENSABLE_RETRY_S) as impatient_client,
                ):
                    manifest = _bundle_artifacts_with_snapshot(client, impatient_client, selection, draft)
            if not allow_missing:
                _fail_on_missing_artifacts(manifest)
            size_bytes = draft.stat().st_size
    except SnapshotDamaged as error:
        raise fail(
            f"the downloaded backup is incomplete or corrupt: {error}; run the command again.", EXIT_UNAVAILABLE
        ) from error
    except OSError as error:
        problem = diagnose_error(Path(file), error)
        advice = " (a backup for a stream is prepared in TMPDIR)" if is_streamed and problem.is_full else ""
        raise fail(f"the backup cannot be written to {label}: {problem}{advice}.", EXIT_USAGE) from error
    result = BackupSummary(
        file=label,
        cluster_id=header.cluster_id,
        index=header.index,
        term=header.term,
        digest=header.chain.hex(),
        rows=sum(header.rows.values()),
        size_bytes=size_bytes,
        files=manifest.files,
        missing=manifest.missing,
    )
    _warn_about_missing_artifacts(manifest)
    with redirect_stdout(sys.stderr if is_streamed else sys.stdout):
        call.emit(result, lambda summary: _format_backup_summary(summary, with_files=with_files))


@contextmanager
def _write_backup_file_via_draft(name: str) -> Iterator[Path]:
    path = Path(name).expanduser()
    with write_via_draft_file(path) as draft:
        yield draft
    sync_directory(resolve_symlinks(path).parent)


@contextmanager
def _write_backup_stream_via_draft(name: str, label: str) -> Iterator[Path]:
    with open_stream(name) as stream:
        if stream.isatty():
            raise fail(f"a backup is binary data, and {label} is a terminal; name a file or use a pipe.", EXIT_USAGE)
        if _is_same_file_as_stderr(stream):
            raise fail(
                f"{label} also receives stderr, whose messages would corrupt the backup; redirect stderr elsewhere.",
                EXIT_USAGE,
            )
        with write_stream_via_draft_file(stream) as draft:
            yield draft


def _is_same_file_as_stderr(stream: BinaryIO) -> bool:
    """Return whether stderr goes to the same file or pipe. A device such as /dev/null may be shared."""
    try:
        status = os.fstat(stream.fileno())
        return os.path.samestat(status, os.fstat(sys.stderr.fileno())) and not stat.S_ISCHR(status.st_mode)
    except OSError:  # One of the two has no file descriptor.
        return False


@contextmanager
def _create_private_file(path: Path) -> Iterator[BinaryIO]:
    """Create a file that only its owner can read, like a data directory, and flush it to disk at the end."""
    path.unlink(missing_ok=True)
    with open_paced(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)) as out:
        yield out
        out.flush()
        sync_descriptor(out.fileno())


def _download_and_verify_snapshot(chunks: Iterator[bytes], draft: Path) -> SnapshotHeader:
    """Verify only the checksum and the header, because the state can be large, and newer than this release."""
    with _create_private_file(draft) as out:
        out.writelines(chunks)
    with draft.open("rb") as source:
        header, _ = snapshot_format.read_sections(source)
    return header


def _read_backup_selection(header: SnapshotHeader, snapshot: Path) -> BackupSelection:
    if (selection := snapshot_format.decode_backup_selection(header)) is not None:
        return selection
    # Nodes of 0.7.0 and earlier select no artifacts. This release can load all of their states.
    with snapshot.open("rb") as source:
        _, machine = snapshot_format.read_snapshot_stream(source)
    return select_backup_artifacts(machine.state)


def _select_all_files(snapshot: Path) -> BackupSelection:
    with snapshot.open("rb") as source:
        _, machine = snapshot_format.read_snapshot_stream(source)
    return backup_files.select_all_artifacts(machine.state)


def _bundle_artifacts_with_snapshot(
    client: Client, impatient_client: Client, selection: BackupSelection, draft: Path
) -> BackupManifest:
    """Replace the snapshot in `draft` by an archive that contains it and the selected artifacts."""
    # The name is fixed so that the next backup removes the leftovers of a killed backup.
    scratch = draft.with_suffix(".download")
    scratch.mkdir(mode=0o700, exist_ok=True)
    snapshot, download = scratch / "state", scratch / "artifact"
    try:
        draft.replace(snapshot)
        with _create_private_file(draft) as out:
            archive = ArchiveWriter(out, snapshot)
            manifest = backup_files.download_artifacts_into_archive(
                client, impatient_client, selection, archive, download
            )
            archive.finish(manifest)
    finally:
        snapshot.unlink(missing_ok=True)
        download.unlink(missing_ok=True)
        with suppress(OSError):
            scratch.rmdir()
    return manifest


def _fail_on_missing_artifacts(manifest: BackupManifest) -> None:
    if lines := [f"  {file}: {file.error}" for file in manifest.missing if file.required]:
        advice = "Start a node that holds them, or add --allow-missing to write the backup without them."
        heading = "no backup was written, because these required files cannot be fetched:"
        raise fail("\n".join([heading, *lines, advice]), EXIT_UNAVAILABLE)


def _warn_about_missing_artifacts(manifest: BackupManifest) -> None:
    for file in manifest.missing:
        print_text(f"warning: the backup lacks {file}: {file.error}", err=True)


def _format_backup_summary(value: BackupSummary, *, with_files: bool) -> Iterable[Printable]:
    yield f"{value.file} contains cluster {value.cluster_id} as of Raft log entry {value.index}"
    yield f"{value.rows} rows, {format_byte_size(value.size_bytes)}"
    yield f"digest {value.digest}"
    if not with_files:
        yield "the backup contains no models or code; to include them, add --with-files"
    yield from _format_backup_artifact_table(value.files)


def _format_backup_artifact_table(files: Sequence[BackupArtifact]) -> Iterable[Printable]:
    rows: list[tuple[str, str, str]] = []
    for (role, is_required), group in groupby(files, key=lambda file: (file.role, file.required)):
        sizes = [(file.digest[:12], file.size_bytes) for file in group]
        if len(sizes) > MAX_LISTED_FILES and not is_required:
            sizes = [(format_count(len(sizes), "file"), sum(size_bytes for _, size_bytes in sizes))]
        rows += [(label, format_byte_size(size_bytes), role) for label, size_bytes in sizes]
    if rows:
        yield Table(("file", "size", "role"), rows)


Tls = Annotated[bool, Option("--tls", help="The voter serves HTTPS (it is started with --tls-cert).")]


def parse_initial_voter_address(text: str, option: str, *, tls: bool) -> Member:
    """Parse the first voter of a new cluster from `id=host:port[/raft-port]`."""
    if "," in text:
        raise fail(
            f"{option} accepts only one voter; add the other voters after the new cluster has started.", EXIT_USAGE
        )
    try:
        member = parse_member(text)
    except SettingsError as error:
        raise fail(str(error), EXIT_USAGE) from error
    if "=" not in text:
        raise fail(f"{option} must include the voter's node ID: {option} NODE={text}", EXIT_USAGE)
    return replace(member, scheme="https") if tls else member


def convert_member_to_voter_info(member: Member) -> VoterInfo:
    return VoterInfo(member.id, member.raft_address, member.url)


def restore_backup_to_data_dir(
    file: BackupToRead,
    data_dir: Annotated[
        Path | None, Option(help="The data directory of the new cluster's first voter. Default: that of `train`.")
    ] = None,
    cluster: Annotated[
        str | None,
        Option(
            "--cluster",
            metavar="NODE=HOST:PORT[/RAFT]",
            help="The first voter. Add more once it is running. Default: a local node, as `train` starts it.",
        ),
    ] = None,
    tls: Tls = False,
    as_json: Json = False,
) -> None:
    """Create a new cluster from a backup. The cluster gets a new ID, so nodes of the old cluster cannot join it by
    accident.

    Models and code in the backup are verified and stored in the data directory. For a cluster that was deployed over
    SSH, use `fleet restore` instead.

    Without --cluster, the backup becomes a local run that `train` continues. The old nodes are removed from it, so it
    has only the files in the backup; see `cluster backup --all-files`.

    Exit code 2 means that the file is corrupt or that the data directory already contains a voter. Nothing is changed
    in that case.
    """
    from ringrift_cluster.cli.commands import local_restore
    from ringrift_cluster.raft.errors import RaftError
    from ringrift_cluster.raft.recovery import restore_from_backup

    if cluster is None:
        if tls:
            raise fail("a local run does not use TLS; name the voter with --cluster, or omit --tls.", EXIT_USAGE)
        member, data_dir = local_restore.choose_local_voter_and_directory(data_dir)
    elif data_dir is None:
        raise fail("--cluster needs the voter's data directory; add --data-dir.", EXIT_USAGE)
    else:
        member = parse_initial_voter_address(cluster, "--cluster", tls=tls)
    with open_backup(file) as verified:
        contents = verified.contents
        manifest = contents.manifest or BackupManifest()

        def add_files() -> None:
            if manifest.files:
                folder = data_dir / "artifacts"
                folder.mkdir(mode=0o700, exist_ok=True)
                backup_archive.extract_artifacts(verified.path, manifest, BlobStore(folder))

        voter = convert_member_to_voter_info(member)
        state = contents.machine.state
        digests = [file.digest for file in manifest.files]
        commands = local_restore.build_takeover_commands(state, voter, digests) if cluster is None else []
        absent_count, had_autoscaling = len(state.artifacts.keys() - digests), state.autoscaling.enabled
        try:
            new_cluster = restore_from_backup(data_dir, voter, contents.header, contents.machine, add_files, commands)
        except SnapshotDamaged as error:
            message = f"the backup {file} changed while it was read: {error}; restore it again."
            raise fail(message, EXIT_USAGE) from error
        except (RaftError, OSError) as error:
            raise fail(f"{describe_file_error(data_dir, error)}.", EXIT_USAGE) from error

    def format_result(_: object) -> Iterable[Printable]:
        yield from _format_backup_artifact_table(manifest.files)
        if cluster is None:
            yield from local_restore.describe_local_run(state, data_dir, absent_count, had_autoscaling=had_autoscaling)
            return
        if contents.manifest is None:
            yield "this backup has no models and no code; they must come from surviving nodes or a bucket"
        yield from describe_restored_cluster(new_cluster, member, data_dir)
        yield "then run `ringrift-node nodes retire NODE` for each lost node, so that no work waits for its files"

    _warn_about_missing_artifacts(manifest)
    emit({**asdict(new_cluster), "files": manifest.files, "missing": manifest.missing}, as_json, format_result)


def describe_restored_cluster(new_cluster: RecoveredClusterInfo, member: Member, data_dir: Path) -> Iterable[Printable]:
    """Describe the new cluster and how to start its voter."""
    rows = format_count(new_cluster.rows, "row")
    yield f"cluster {new_cluster.cluster_id} starts at Raft log entry {new_cluster.index} with {rows}"
    yield f"its only voter is {new_cluster.node_id}"
    if new_cluster.kept:
        yield f"the old files are in {new_cluster.kept}"
    voter_spec = f"{member.id}={member.address}/{member.raft_port}"
    options = ["--node-id", member.id, "--cluster", voter_spec, "--data-dir", str(data_dir)]
    if normalized_host(member.host) != LOOPBACK:
        options += ["--bind", member.host]
    if member.scheme == "https":
        options += ["--tls-ca", "CA", "--tls-cert", "CERT", "--tls-key", "KEY", "--auth-token-file", "ROOT_TOKEN"]
    yield f"start the voter: `ringrift-node serve {shlex.join(options)}`"
    if member.scheme == "https":
        yield "replace CA, CERT, KEY and ROOT_TOKEN with the paths of its files, and add its other options"
        yield "if the cluster has a voter join value, pass `--join-file FILE` instead of these four options"
    else:
        yield "add the other options that it used before, such as its token and cluster secret"
