"""Finds the run that `train` has left on this machine, and writes a backup of it with all of its files."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import click

from executors.engines.learner_libraries import OPENSPIEL_EXTRA, choose_required_extra
from executors.engines.learner_parameters import find_program
from executors.storage.disk_errors import diagnose_error
from executors.storage.durable_files import sha256_of
from executors.storage.paced_writes import open_paced
from executors.storage.store import BlobStore
from executors.text.plurals import format_count
from ringrift_cluster.cli.commands.train.cluster import POLL_INTERVAL_S, STOP_TIMEOUT_S
from ringrift_cluster.cli.core.confirmation import is_interactive
from ringrift_cluster.cli.render.output import print_notice, print_text, print_warnings
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.config.members import Member, SettingsError
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.extensions.ssh_fleet.workflows.carry_over import CarriedRun, LocalBackup, read_carried_run
from ringrift_cluster.fleet.errors import InvalidFleetInputError, OperationAbortedError
from ringrift_cluster.node.local_node import OtherClusterError, find_stored_local_voter
from ringrift_cluster.raft.backup_archive import ArchiveWriter, iter_chunks
from ringrift_cluster.raft.data_dir import DataDir, is_node_running
from ringrift_cluster.raft.errors import RaftError
from ringrift_cluster.raft.recovery import RecoveredState, read_metadata, read_state_offline, read_surviving_state
from ringrift_cluster.raft.snapshot_store import write_snapshot
from statemachine.artifacts.backups import BackupArtifact
from statemachine.snapshot_format import build_header, freeze_state
from statemachine.state import State

#: These names are fixed, so that a repeated command replaces the files of a killed command.
BACKUP_FILE, SNAPSHOT_FILE = "carry-over.backup", "carry-over.snap"


@dataclass(frozen=True)
class LocalRun:
    """The data directory of a local node that has configs."""

    data_dir: Path
    voter: Member
    configs: list[str]
    #: The package extra that the built-in programs of the configs need, or an empty string.
    extra: str
    state: State = field(repr=False)

    def __str__(self) -> str:
        return f"the local run of {', '.join(self.configs)} in {self.data_dir}"


def choose_local_run(carry_over: bool | None, *, as_json: bool) -> LocalRun | None:
    """Return the run to carry over. Without the option, ask on a terminal. Raises InvalidFleetInputError."""
    if carry_over is False:
        return None
    try:
        run = find_local_run()
    except InvalidFleetInputError:
        if carry_over:
            raise
        return None
    if carry_over:
        return run
    if as_json or not is_interactive():
        print_notice(f"the new cluster starts without {run}; to keep that run, pass --carry-over")
        return None
    print_text(f"Found {run}. The new cluster can continue with its models, games and ratings.", err=True)
    return run if click.confirm("Carry over this run?", default=True, err=True) else None


def find_local_run() -> LocalRun:
    """Return this user's local run. Raises InvalidFleetInputError if there is none."""
    try:
        data_dir = load_node_settings({}).data_dir
        voter = find_stored_local_voter(data_dir)
        state = read_state_offline(data_dir).state if voter and DataDir(data_dir).journal_file.exists() else None
    except OtherClusterError as error:
        raise InvalidFleetInputError(
            f"only a local run can be carried over, but {error.reason}; move another cluster with "
            "`ringrift-node cluster backup` and `ringrift-node fleet restore`."
        ) from error
    except (SettingsError, RaftError, LookupError, OSError) as error:
        raise InvalidFleetInputError.from_error(error) from error
    if voter is None or state is None or not state.stored_configs:
        raise InvalidFleetInputError(
            f"{data_dir} contains no run to carry over; set RINGRIFT_DATA_DIR to the data directory of the run, or "
            "omit --carry-over."
        )
    return LocalRun(data_dir, voter, sorted(state.stored_configs), _choose_extra(state), state)


def find_run_from_before_carry_over(cluster_files: SavedClusterDirectory) -> str:
    """Return the data directory from which the cluster was created, if that run is still in it."""
    try:
        run = read_carried_run(cluster_files)
        return run.data_dir if run and read_metadata(Path(run.data_dir)).get("cluster_id") == run.cluster_id else ""
    except OSError, RaftError, InvalidFleetInputError:
        return ""


def _choose_extra(state: State) -> str:
    stages = (stage for config in state.stored_configs.values() for stage in config.stages.values())
    templates = filter(None, (state.template(stage.template) for stage in stages))
    extras = {choose_required_extra(template.argv) for template in templates if find_program(template.argv)}
    # The extra for OpenSpiel includes the other extra.
    return OPENSPIEL_EXTRA if OPENSPIEL_EXTRA in extras else min(extras, default="")


@contextmanager
def back_up_local_run(run: LocalRun) -> Iterator[LocalBackup]:
    """Stop the local node, and yield a temporary backup. No node can start on the run meanwhile. Raises FleetError."""
    _stop_local_node(run)
    path = run.data_dir / BACKUP_FILE
    with ExitStack() as cleanups:
        try:
            cleanups.enter_context(DataDir(run.data_dir).shared_lock())
            cleanups.callback(delete_temporary_backup, run.data_dir)
            # The stored commit index can lag behind, and every entry of an only voter is committed.
            recovered = read_surviving_state(run.data_dir, run.voter.id)
            print_warnings(*(f"the local Raft log is damaged: {loss}" for loss in recovered.lost))
            _write_archive(run, recovered, path)
        except RaftError as error:
            raise OperationAbortedError(f"cannot read {run}: {error}; then run this command again.") from error
        except OSError as error:
            raise OperationAbortedError(
                f"cannot write a temporary copy of {run}: {diagnose_error(path, error)}; the copy needs as much space "
                "as the directory `artifacts` there. Fix the cause and run this command again."
            ) from error
        record = CarriedRun(recovered.report.cluster_id, run.voter.id, str(run.data_dir), run.extra)
        yield LocalBackup(record, path)


def delete_temporary_backup(data_dir: Path) -> None:
    """Delete the backup, which a killed command may have left behind."""
    with suppress(OSError):
        (data_dir / BACKUP_FILE).unlink(missing_ok=True)


def _stop_local_node(run: LocalRun) -> None:
    if not is_node_running(run.data_dir):
        return
    print_text("stopping the local node and its jobs", err=True)
    # A node that is already stopping does not respond.
    with suppress(ClientError), Client(run.voter.url) as client:
        client.shutdown(reason="`fleet create` carries over the run", stop_jobs=True, node_id=run.voter.id)
    deadline_s = time.monotonic() + STOP_TIMEOUT_S
    while is_node_running(run.data_dir):
        if time.monotonic() > deadline_s:
            raise OperationAbortedError(
                f"the local node on {run.data_dir} is still running; stop it and run this command again."
            )
        time.sleep(POLL_INTERVAL_S)  # The node is not a child of this process.


def _write_archive(run: LocalRun, recovered: RecoveredState, path: Path) -> None:
    frozen, snapshot = freeze_state(recovered.machine), run.data_dir / SNAPSHOT_FILE
    store = BlobStore(run.data_dir / "artifacts")
    rows = [row for row in recovered.machine.state.artifacts.values() if run.voter.id in row.holders]
    files = []
    try:
        write_snapshot(snapshot, frozen, build_header(frozen, recovered.report.cluster_id, (run.voter.id,)))
        with open_paced(path) as out, snapshot.open("rb") as snapshot_content:
            archive = ArchiveWriter(out)
            for row in rows:
                file = store.path(row.digest)
                # A damaged file would make the whole restore fail.
                if file is not None and sha256_of(file) == row.digest:
                    with file.open("rb") as content:
                        archive.add_artifact(row.digest, file.stat().st_size, iter_chunks(content))
                    files.append(BackupArtifact(row.digest, row.size_bytes, row.kind, required=True))
            archive.finish(snapshot_content, lambda: files, ())
    finally:
        snapshot.unlink(missing_ok=True)
    if lost_count := len(rows) - len(files):
        print_warnings(f"{format_count(lost_count, 'missing or damaged file')} in {store.root} cannot be carried over")
