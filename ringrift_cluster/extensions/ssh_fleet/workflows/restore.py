"""Rebuilds a cluster from a backup over SSH.

`begin_restore` restores the backup on one voter and starts that voter. `ClusterRestoreInProgress.finish` then adds the
other nodes. Both perform only the missing steps of an interrupted restore; see `restore_progress`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from msgspec import structs

from executors.text.units import format_readable_size
from ringrift_cluster.client import Client
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.config.members import parse_member
from ringrift_cluster.extensions.ssh_fleet.install import InstallResult, InstallSpec, wait_until_node_ready
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.ssh import MachineFailed, SshMachineConnection
from ringrift_cluster.extensions.ssh_fleet.workflows.certificates import (
    read_authority_key_pair,
    read_ca_and_revocation_list,
    renew_browser_certificate,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.cluster_requests import JoinTokenIssuer, is_token_rejected
from ringrift_cluster.extensions.ssh_fleet.workflows.install import install_nodes, record_in_inventory
from ringrift_cluster.extensions.ssh_fleet.workflows.restore_plan import RestorePlan
from ringrift_cluster.extensions.ssh_fleet.workflows.restore_progress import save_restore_progress
from ringrift_cluster.extensions.ssh_fleet.workflows.voter_lists import (
    distribute_voter_list,
    fetch_voter_entries,
    save_voter_list,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.voters import VoterInstaller, report_archived_raft_log
from ringrift_cluster.fleet.certificate_files import create_ca_files, write_files
from ringrift_cluster.fleet.cluster_access import ClusterAccess
from ringrift_cluster.fleet.errors import OperationAbortedError
from ringrift_cluster.fleet.on_machine import read_optional_text
from ringrift_cluster.fleet.saved_inventory import save_inventory
from ringrift_cluster.fleet.token_files import create_operator_token
from ringrift_cluster.fleet.wheel import is_release_too_old
from ringrift_cluster.raft.backup_archive import decompress_stream, measure_uncompressed_bytes
from ringrift_cluster.security.secret_text import generate_secret

#: A backup is uploaded in parts of this size, which limits the memory use on both machines.
PART_BYTES = 64 * 1024 * 1024
#: How long requests to the restored cluster are retried.
RETRY_S = 60.0


@dataclass(frozen=True)
class RestoredClusterSummary:
    """The restored cluster. See `RestorePlan.absent` and `RestoreProgress.unchecked_voters`."""

    cluster_id: str
    voters: list[str]
    absent: list[str]
    unchecked: list[str]
    #: The nodes that could not be added. The restore is unfinished unless this list is empty.
    failed: list[str]


class ClusterRestoreInProgress:
    """A restore whose first voter is running."""

    def __init__(self, installer: VoterInstaller, plan: RestorePlan, first_result: InstallResult) -> None:
        self._installer = installer
        self._plan = plan
        self._first_result = first_result
        self.root_token = installer.root_token

    def finish(self, cluster: ClusterAccess) -> RestoredClusterSummary:
        """Add the other voters and reconnect the followers. `cluster` must use the root token. Raises FleetError."""
        installer, plan = self._installer, self._plan
        runner, cluster_files = installer.runner, installer.cluster_files
        (first_voter, _), *other_voters = plan.voters
        with cluster.connect(retry_s=RETRY_S) as client:
            operator_token = read_optional_text(cluster_files.operator_token_path)
            if not operator_token or is_token_rejected(cluster, operator_token):
                create_operator_token(client, cluster_files)
            record_in_inventory(runner, client, [first_voter], {first_voter.name: self._first_result})
            voter_entries = fetch_voter_entries(client)
            for target, member in other_voters:
                if target.name in _list_voter_names(voter_entries):
                    continue
                try:
                    installer.install_and_promote(client, target, member)
                except MachineFailed as error:
                    runner.report_machine_error(target.name, error)
                voter_entries = fetch_voter_entries(client)
                save_voter_list(cluster_files, voter_entries)
            voter_names = _list_voter_names(voter_entries)
            # The operator may have promoted a follower since an earlier run.
            followers = [target for target in plan.followers if target.name not in voter_names]
            ready_names = {*voter_names, *self._reconnect_followers(cluster, client, followers, voter_entries)}
            save_inventory(cluster_files, client.fleet())
            cluster_id = client.status().cluster_id
        save_voter_list(cluster_files, voter_entries)
        machines = [*(target for target, _ in plan.voters), *plan.followers]
        distribute_voter_list(runner, [target for target in machines if target.name in voter_names], voter_entries)
        renew_browser_certificate(runner.reporter, cluster_files, installer.authority)
        failed_names = [target.name for target in machines if target.name not in ready_names]
        if not failed_names:
            cluster_files.upgrade_progress_path.unlink(missing_ok=True)
            cluster_files.restore_progress_path.unlink(missing_ok=True)
        return RestoredClusterSummary(
            cluster_id, voter_names, plan.absent, plan.progress.unchecked_voters, failed_names
        )

    def _reconnect_followers(
        self, cluster: ClusterAccess, client: Client, followers: Sequence[NamedMachine], voter_entries: tuple[str, ...]
    ) -> list[str]:
        """Start the followers with the new voter list and valid tokens. Return those that are ready."""
        installer, plan = self._installer, self._plan
        specs = {}
        for target in followers:
            files = read_ca_and_revocation_list(installer.cluster_files.ca_cert_path)
            if target in plan.root_token_holders:
                files["auth_token_file"] = installer.root_token.encode()
            settings = {"node_id": plan.installations[target.name]["node_id"]}
            specs[target.name] = replace(
                installer.spec, cluster=voter_entries, extras="", settings=settings, files=files
            )
        join_tokens = JoinTokenIssuer(cluster, client, revokes=True)
        installed = install_nodes(installer.runner, followers, specs, join_tokens)
        record_in_inventory(installer.runner, client, followers, installed)
        return list(installed)


def _list_voter_names(entries: Sequence[str]) -> list[str]:
    return [parse_member(entry).id for entry in entries]


def begin_restore(
    runner: MachineRunner,
    cluster_files: SavedClusterDirectory,
    plan: RestorePlan,
    spec: InstallSpec,
    *,
    backup_path: Path,
    backup_name: str,
    ca_key: Path | None,
) -> ClusterRestoreInProgress:
    """Restore a verified backup on the first voter and start that voter. Raises FleetError."""
    if spec.keeps_release:
        _abort_if_node_release_is_too_old(plan)
    if not cluster_files.ca_cert_path.exists() and ca_key is None:
        save_restore_progress(cluster_files, plan.progress)
        create_ca_files(cluster_files.certs_dir)
        runner.reporter.report_notice(f"created a new CA, because {cluster_files.ca_cert_path} does not exist")
    authority = read_authority_key_pair(cluster_files, ca_key)
    root_token = _find_or_create_root_token(runner, cluster_files, plan)
    installer = VoterInstaller(runner, cluster_files, authority, root_token, spec)
    save_restore_progress(cluster_files, plan.progress)
    first_voter, _ = plan.voters[0]
    installation = plan.installations[first_voter.name]
    is_running = plan.is_restored and installation["running"]
    release = installation["release"] if is_running else _prepare_first_voter(installer, plan)
    if plan.is_restored:
        runner.reporter.report_notice(f"continuing an unfinished restore; {first_voter.name} keeps its restored log")
    else:
        _restore_backup_on_first_voter(runner, plan, backup_path, release)
        runner.report_machine_result(first_voter.name, f"restored {backup_name}", restored=backup_name)
    if plan.progress.may_have_new_writes:
        # The first voter needs these voters for its quorum.
        machines = [*(target for target, _ in plan.voters[1:]), *plan.followers]
        voters = [target for target in machines if plan.installations[target.name]["has_raft_log"]]
        runner.broadcast_request(voters, "start")
    else:
        cleared_names = [first_voter.name, *_stop_old_nodes(runner, plan)]
        save_voter_list(cluster_files, plan.progress.voters[:1])
        save_restore_progress(cluster_files, structs.replace(plan.progress, cleared_names=cleared_names))
    result = _start_first_voter(installer, plan, release, is_running=is_running)
    return ClusterRestoreInProgress(installer, plan, result)


def _abort_if_node_release_is_too_old(plan: RestorePlan) -> None:
    names = [*(target.name for target, _ in plan.voters), *(target.name for target in plan.followers)]
    outdated = [name for name in names if is_release_too_old(plan.installations[name]["release"])]
    if outdated:
        raise OperationAbortedError(
            f"a release before 0.5.0 is installed on {', '.join(outdated)}; pass a newer release with --to. Nothing"
            " was changed."
        )


def _find_or_create_root_token(runner: MachineRunner, cluster_files: SavedClusterDirectory, plan: RestorePlan) -> str:
    """Return the operator's root token or that of an old voter. If none is left, create one; no backup contains it."""
    if token := read_optional_text(cluster_files.root_token_path):
        return token
    for response in runner.broadcast_request(plan.root_token_holders, "root_token").values():
        if response["token"]:
            return str(response["token"])
    token = generate_secret()
    write_files((cluster_files.root_token_path, token.encode(), 0o600))
    runner.reporter.report_notice(f"created a new root token in {cluster_files.root_token_path}")
    return token


def _prepare_first_voter(installer: VoterInstaller, plan: RestorePlan) -> str:
    """Install the first voter's release and settings without starting the node. Return the release."""
    first_voter, member = plan.voters[0]
    try:
        return installer.install_node(first_voter, member, plan.progress.voters[:1], start=False).release
    except MachineFailed as error:
        raise OperationAbortedError(
            f"{first_voter.name}: {error}; fix the error and run this command again."
        ) from error


def _restore_backup_on_first_voter(runner: MachineRunner, plan: RestorePlan, backup_path: Path, release: str) -> None:
    first_voter, _ = plan.voters[0]
    progress = plan.progress
    size = measure_uncompressed_bytes(backup_path)

    async def upload_and_restore(name: str, shell: SshMachineConnection) -> Any:
        with backup_path.open("rb") as file:
            # The release that restores the backup may be too old to decompress it.
            content, _ = decompress_stream(file)
            for offset in range(0, size, PART_BYTES):
                if offset:
                    runner.reporter.report_progress(
                        name, f"uploaded {format_readable_size(offset)} of {format_readable_size(size)}"
                    )
                await shell.send_request("upload", {"part": content.read(PART_BYTES)}, offset=offset, size=size)
        return await shell.send_request(
            "restore", release=release, voter=progress.voters[0], restore_id=progress.restore_id
        )

    responses = runner.run_action([first_voter], upload_and_restore)
    if not responses:
        raise OperationAbortedError("the backup was not restored; fix the error above and run this command again.")
    report_archived_raft_log(runner, first_voter.name, responses[first_voter.name])


def _stop_old_nodes(runner: MachineRunner, plan: RestorePlan) -> list[str]:
    """Stop all nodes but the first voter, and move their Raft logs aside. Return the names of their machines."""
    machines = [*(target for target, _ in plan.voters[1:]), *plan.followers]
    responses = runner.broadcast_request(machines, "stop", archive_log=True)
    for name, response in responses.items():
        report_archived_raft_log(runner, name, response)
    for target in machines:
        if target.name not in responses and plan.installations[target.name]["has_raft_log"]:
            raise OperationAbortedError(
                f"the old Raft log of {target.name} is still in place; fix the error above and run this command again."
            )
    return [target.name for target in machines]


def _start_first_voter(
    installer: VoterInstaller, plan: RestorePlan, release: str, *, is_running: bool
) -> InstallResult:
    """Start the restored voter unless it is running, and wait until it is ready."""
    runner = installer.runner
    first_voter, _ = plan.voters[0]

    async def start_voter(name: str, shell: SshMachineConnection) -> InstallResult:
        if not is_running:
            await shell.send_request("switch", release=release, restart=True)
        await wait_until_node_ready(shell, installer.spec.ready_s, runner.make_progress_callback(name))
        return InstallResult(name, release, "", plan.installations[name]["folder"], 0.0, shell.user)

    results = runner.run_action([first_voter], start_voter)
    if not results:
        raise OperationAbortedError(
            "the restored voter is not ready; fix the error above and run this command again. To change its settings, "
            f"first run `ringrift-node fleet stop {first_voter.format_as_argument()} --force`."
        )
    return results[first_voter.name]
