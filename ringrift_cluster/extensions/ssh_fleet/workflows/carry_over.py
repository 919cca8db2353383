"""Creates a cluster that continues a local run, by restoring a backup of that run.

The local run keeps all its data. Until the first voter may have started, a repeated command therefore begins again with
a new backup. After that, the new cluster may have accepted writes, so the command only performs the missing steps.
"""

from __future__ import annotations

import time
import uuid
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import msgspec
from msgspec import structs

from ringrift_cluster.client import Client, NotFound
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.config.members import parse_member
from ringrift_cluster.extensions.ssh_fleet.install import InstallSpec
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.workflows.create import (
    NewClusterPlan,
    create_cluster_credentials,
    read_voter_credentials,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.install import get_wheel_or_raise, install_nodes
from ringrift_cluster.extensions.ssh_fleet.workflows.port_check import check_voter_ports
from ringrift_cluster.extensions.ssh_fleet.workflows.records import read_record, save_record
from ringrift_cluster.extensions.ssh_fleet.workflows.restore import RETRY_S, begin_restore
from ringrift_cluster.extensions.ssh_fleet.workflows.restore_plan import RestorePlan
from ringrift_cluster.extensions.ssh_fleet.workflows.restore_progress import RestoreProgress, read_restore_progress
from ringrift_cluster.extensions.ssh_fleet.workflows.voter_lists import format_member_entry
from ringrift_cluster.fleet.cluster_access import ClusterAccess
from ringrift_cluster.fleet.errors import OperationAbortedError
from ringrift_cluster.protocol.configs import PAUSED_BY_TRAIN
from statemachine.schema.peers import PeerStatus

RECORD_FILE = "carry-over.json"
REMOVAL_REASON = "`fleet create` has carried over its run"
POLL_INTERVAL_S = 0.5
#: How long to wait for the new voter to report its files. The time starts again whenever it reports more.
REPORT_TIMEOUT_S = 60.0


class CarriedRun(msgspec.Struct, frozen=True):
    """The local run from which the operator's cluster is created."""

    cluster_id: str
    node_id: str
    data_dir: str
    #: The package extra that the run needs, or an empty string.
    extra: str
    is_finished: bool = False


@dataclass(frozen=True)
class LocalBackup:
    run: CarriedRun
    path: Path


def read_carried_run(cluster_files: SavedClusterDirectory) -> CarriedRun | None:
    """Return the run that has been or is being restored on the first voter. Raises InvalidFleetInputError."""
    run = read_record(
        cluster_files.folder / RECORD_FILE,
        CarriedRun,
        "the carried-over run",
        "restore the file, or set RINGRIFT_HOME to a new directory to create another cluster",
    )
    has_begun = run and (cluster_files.voter_list_path.exists() or read_restore_progress(cluster_files, run.cluster_id))
    return run if has_begun else None


def forget_unstarted_run(cluster_files: SavedClusterDirectory) -> None:
    """Delete the record of a run that `read_carried_run` ignores, before another cluster is created."""
    (cluster_files.folder / RECORD_FILE).unlink(missing_ok=True)


def carry_over_run(
    runner: MachineRunner,
    plan: NewClusterPlan,
    back_up: Callable[[], AbstractContextManager[LocalBackup]],
    access_as_root: Callable[[], ClusterAccess],
) -> list[str]:
    """Create the cluster, or finish creating it. Return the voters that are still missing. Raises FleetError."""
    cluster_files = plan.cluster_files
    run = read_carried_run(cluster_files)
    progress = read_restore_progress(cluster_files, run.cluster_id) if run else None
    missing_names: list[str] = []
    # A finished restore has deleted its progress.
    if run is None or progress is not None:
        plan = replace(plan, targets=runner.confirm_unknown_host_keys(plan.targets))
        run, missing_names = _restore_run(runner, plan, run, progress, back_up, access_as_root)
    with access_as_root().connect(retry_s=RETRY_S) as client:
        if run.node_id not in (target.name for target in plan.targets):
            _replace_local_node(runner, client, run.node_id)
        else:
            _resume_last_training(client)
    save_record(cluster_files.folder / RECORD_FILE, structs.replace(run, is_finished=not missing_names))
    return missing_names


def _restore_run(
    runner: MachineRunner,
    plan: NewClusterPlan,
    run: CarriedRun | None,
    progress: RestoreProgress | None,
    back_up: Callable[[], AbstractContextManager[LocalBackup]],
    access_as_root: Callable[[], ClusterAccess],
) -> tuple[CarriedRun, list[str]]:
    cluster_files = plan.cluster_files
    spec = InstallSpec(get_wheel_or_raise(""), (), plan.extras, plan.settings)
    with ExitStack() as cleanups:
        if run and progress and progress.may_have_new_writes:
            restore_plan = _plan_rest_of_restore(runner, plan, progress)
            backup_path = Path()  # The first voter keeps its restored log.
        else:
            restore_id = progress.restore_id if progress else uuid.uuid4().hex
            check_voter_ports(runner, plan.voters, plan.settings, starts_with_first_voter=True)
            installations = _prepare_voters(runner, plan, spec, restore_id)
            # The local node keeps training until every machine is ready, because installing torch takes minutes.
            backup = cleanups.enter_context(back_up())
            if run is not None and run.cluster_id != backup.run.cluster_id:
                raise OperationAbortedError(
                    f"{backup.run.data_dir} contains another run than the one that is being carried over; set "
                    f"RINGRIFT_DATA_DIR to {run.data_dir}, and run this command again."
                )
            run, backup_path = backup.run, backup.path
            save_record(cluster_files.folder / RECORD_FILE, run)
            progress = RestoreProgress(restore_id, run.cluster_id, [], [], {}, [], has_new_ca=True)
            restore_plan = _build_restore_plan(plan, installations, progress)
        restore = begin_restore(
            runner, cluster_files, restore_plan, spec, backup_path=backup_path, backup_name="the local run", ca_key=None
        )
    cluster = access_as_root()
    if run.node_id not in (target.name for target in plan.targets):
        # The restored state lists the local node as alive, unless an earlier command has removed it.
        with cluster.connect(retry_s=RETRY_S) as client, suppress(NotFound):
            client.drain(run.node_id, reason=REMOVAL_REASON)
    return run, restore.finish(cluster).failed


def _prepare_voters(
    runner: MachineRunner, plan: NewClusterPlan, spec: InstallSpec, restore_id: str
) -> Mapping[str, Any]:
    """Install every voter in parallel without starting it, and return the descriptions of the installations."""
    cluster_files = plan.cluster_files
    create_cluster_credentials(cluster_files, plan.voter_entries)
    # With the whole list, the other voters could form an empty cluster of their own.
    first_entries = tuple(entry for entry in plan.voter_entries if parse_member(entry).id == plan.targets[0].name)
    spec = replace(spec, cluster=first_entries, creates_cluster=True)
    specs = {
        target.name: replace(spec, files=read_voter_credentials(cluster_files, target.name)) for target in plan.targets
    }
    prepared = install_nodes(runner, plan.targets, specs, start=False)
    installations = runner.broadcast_request([target for target in plan.targets if target.name in prepared], "inspect")
    if failed_names := [target.name for target in plan.targets if target.name not in installations]:
        raise OperationAbortedError(
            f"installation failed on {', '.join(failed_names)}, so no nodes were started. Fix the errors above and run"
            " this command again."
        )
    for name, installation in installations.items():
        if installation["running"] or (installation["has_raft_log"] and installation["restore_id"] != restore_id):
            raise OperationAbortedError(
                f"{installation['folder']} on {name} contains the data of another cluster; choose another machine or "
                "--dir or, if that data is not needed, stop its node and delete the directory."
            )
    return installations


def _plan_rest_of_restore(runner: MachineRunner, plan: NewClusterPlan, progress: RestoreProgress) -> RestorePlan:
    first_entry = progress.voters[0]
    first_name = parse_member(first_entry).id
    if first_entry not in plan.voter_entries:
        raise OperationAbortedError(
            f"the local run has already been restored on the voter {first_entry}; name that machine with the same "
            "address to finish creating the cluster."
        )
    plan = replace(plan, targets=sorted(plan.targets, key=lambda target: target.name != first_name))
    installations = runner.broadcast_request(plan.targets, "inspect")
    if failed_names := [target.name for target in plan.targets if target.name not in installations]:
        raise OperationAbortedError(
            f"cannot log in to {', '.join(failed_names)}; fix the error above and run this command again. Any voter "
            f"except {first_name} that has not joined yet can be replaced by another machine."
        )
    if installations[first_name]["restore_id"] != progress.restore_id:
        raise OperationAbortedError(
            f"{first_name} no longer has the restored Raft log. The local run is intact, so uninstall the voters, "
            f"delete {plan.cluster_files.folder}, and run this command again."
        )
    for name, installation in installations.items():
        if name not in progress.cleared_names and (installation["has_raft_log"] or installation["running"]):
            raise OperationAbortedError(
                f"{installation['folder']} on {name} contains a node that this command did not create; choose another "
                "machine."
            )
    cleared_names = sorted({*progress.cleared_names, *installations})
    return _build_restore_plan(plan, installations, structs.replace(progress, cleared_names=cleared_names))


def _build_restore_plan(
    plan: NewClusterPlan, installations: Mapping[str, Any], progress: RestoreProgress
) -> RestorePlan:
    return RestorePlan(
        voters=plan.voters,
        followers=[],
        installations=installations,
        absent=[],
        root_token_holders=[],
        progress=structs.replace(progress, voters=[format_member_entry(member) for _, member in plan.voters]),
        is_restored=progress.may_have_new_writes,
    )


def _replace_local_node(runner: MachineRunner, client: Client, node_id: str) -> None:
    """Continue the training once the new voter has reported its files, and then remove the local node."""
    try:
        has_all_files = _wait_for_copies(client, node_id)
    except NotFound:
        return  # An earlier command has removed the node, which is the last step.
    _resume_last_training(client)
    if not has_all_files:
        runner.reporter.report_notice(
            f"the local node {node_id} has the last copy of some files, so it stays listed; to give up these files, "
            f"run `ringrift-node nodes retire {node_id} --force`"
        )
        return
    runner.reporter.report_notice(f"removing the local node {node_id} from the cluster, which takes up to a minute")
    while client.peer(node_id).peer.status is PeerStatus.ALIVE:
        time.sleep(POLL_INTERVAL_S)  # A node can be removed only after it has missed its heartbeats.
    client.remove_peer(node_id, REMOVAL_REASON)


def _wait_for_copies(client: Client, node_id: str) -> bool:
    """Return whether every file of a node has a copy on another node."""
    previous_count, deadline_s = 0, 0.0
    while (copies := client.peer(node_id).last_copies) and copies.count:
        if copies.count != previous_count:
            previous_count, deadline_s = copies.count, time.monotonic() + REPORT_TIMEOUT_S
        if time.monotonic() > deadline_s:
            return False
        time.sleep(POLL_INTERVAL_S)  # The voter lists its store after it has started.
    return True


def _resume_last_training(client: Client) -> None:
    """Unless a config is training, resume the game or the project that has trained last, if `train` stopped it."""
    views = [view for view in client.configs().configs if view.enabled and not view.parent]
    if not views or not all(view.paused for view in views):
        return
    last_view = max(views, key=lambda view: view.paused_at_ms)
    for view in views:
        is_last_run = view is last_view or (view.project and view.project == last_view.project)
        if is_last_run and view.paused_by == PAUSED_BY_TRAIN:
            client.config_resume(view.config, by="fleet create")
