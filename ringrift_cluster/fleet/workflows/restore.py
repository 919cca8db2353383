"""Rebuilds a cluster from a backup over SSH.

`begin_restore` restores the backup on one voter and can be repeated. `ClusterRestoreInProgress.finish` then adds the
other nodes, and cannot be repeated, because a voter is running by then.
"""

from __future__ import annotations

import re
import shlex
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from ringrift_cluster.client import Client
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.config.members import Member, parse_member
from ringrift_cluster.fleet.certificate_files import create_ca_files, write_files
from ringrift_cluster.fleet.cluster_access import ClusterAccess
from ringrift_cluster.fleet.errors import OperationAbortedError
from ringrift_cluster.fleet.install import InstallResult, InstallSpec, wait_until_node_ready
from ringrift_cluster.fleet.machines import NamedMachine
from ringrift_cluster.fleet.on_machine import read_optional_text
from ringrift_cluster.fleet.runner import MachineRunner
from ringrift_cluster.fleet.saved_inventory import save_inventory
from ringrift_cluster.fleet.ssh import MachineFailed, SshMachineConnection
from ringrift_cluster.fleet.token_files import create_operator_token
from ringrift_cluster.fleet.workflows.certificates import (
    read_authority_key_pair,
    read_ca_and_revocation_list,
    renew_browser_certificate,
)
from ringrift_cluster.fleet.workflows.cluster_requests import JoinTokenIssuer, is_token_rejected
from ringrift_cluster.fleet.workflows.install import install_nodes, record_in_inventory
from ringrift_cluster.fleet.workflows.restore_plan import RestorePlan
from ringrift_cluster.fleet.workflows.voter_lists import (
    distribute_voter_list,
    fetch_voter_entries,
    format_member_entry,
    save_voter_list,
)
from ringrift_cluster.fleet.workflows.voters import VoterInstaller, report_archived_raft_log
from ringrift_cluster.security.secret_text import generate_secret

#: A backup is uploaded in parts of this size, which limits the memory use on both machines.
PART_BYTES = 64 * 1024 * 1024
#: How long requests to the restored cluster are retried.
RETRY_S = 60.0


@dataclass(frozen=True)
class RestoredClusterSummary:
    """The restored cluster. `absent` and `unchecked` are `absent` and `unchecked_voters` of the `RestorePlan`."""

    cluster_id: str
    voters: list[str]
    absent: list[str]
    unchecked: list[str]


class ClusterRestoreInProgress:
    """A restore whose first voter is running."""

    def __init__(self, installer: VoterInstaller, plan: RestorePlan, first_result: InstallResult) -> None:
        self._installer = installer
        self._plan = plan
        self._first_result = first_result
        self.first_voter_name = first_result.name
        self.root_token = installer.root_token
        #: For each node that has not joined yet, the command with which the operator can add it.
        self.remaining_commands: dict[str, str] = {}
        for target, member in plan.voters[1:]:
            self.remaining_commands[target.name] = _format_add_voter_command(target, member)
        for target in plan.followers:
            self.remaining_commands[target.name] = f"ringrift-node fleet install {target.format_as_argument()}"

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
            for target, member in other_voters:
                try:
                    installer.install_and_promote(client, target, member)
                    del self.remaining_commands[target.name]
                except MachineFailed as error:
                    runner.report_machine_error(target.name, error)
            voter_entries = fetch_voter_entries(client)
            for name in self._reconnect_followers(cluster, client, voter_entries):
                del self.remaining_commands[name]
            save_inventory(cluster_files, client.fleet())
            cluster_id = client.status().cluster_id
        save_voter_list(cluster_files, voter_entries)
        joined_voters = [target for target, _ in plan.voters if target.name not in self.remaining_commands]
        distribute_voter_list(runner, joined_voters, voter_entries)
        renew_browser_certificate(runner.reporter, cluster_files, installer.authority)
        voter_names = [parse_member(entry).id for entry in voter_entries]
        return RestoredClusterSummary(cluster_id, voter_names, plan.absent, plan.unchecked_voters)

    def _reconnect_followers(self, cluster: ClusterAccess, client: Client, voter_entries: tuple[str, ...]) -> list[str]:
        """Start the followers with the new voter list and valid tokens. Return those that are ready."""
        installer, plan = self._installer, self._plan
        specs = {}
        for target in plan.followers:
            files = read_ca_and_revocation_list(installer.cluster_files.ca_cert_path)
            if target in plan.root_token_holders:
                files["auth_token_file"] = installer.root_token.encode()
            settings = {"node_id": plan.installations[target.name]["node_id"]}
            specs[target.name] = replace(
                installer.spec, cluster=voter_entries, extras="", settings=settings, files=files
            )
        join_tokens = JoinTokenIssuer(cluster, client, revokes=True)
        installed = install_nodes(installer.runner, plan.followers, specs, join_tokens)
        record_in_inventory(installer.runner, client, plan.followers, installed)
        return list(installed)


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
    """Restore a verified, uncompressed backup on the first voter and start that voter. Raises FleetError."""
    if spec.keeps_release:
        _abort_if_node_release_is_too_old(plan)
    if not cluster_files.ca_cert_path.exists() and ca_key is None:
        cluster_files.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        create_ca_files(cluster_files.certs_dir)
        runner.reporter.report_notice(f"created a new CA, because {cluster_files.ca_cert_path} does not exist")
    authority = read_authority_key_pair(cluster_files, ca_key)
    root_token = _find_or_create_root_token(runner, cluster_files, plan)
    installer = VoterInstaller(runner, cluster_files, authority, root_token, spec)
    result = _restore_first_voter(installer, plan, backup_path)
    first_voter, member = plan.voters[0]
    runner.report_machine_result(first_voter.name, f"restored {backup_name}", restored=backup_name)
    save_voter_list(cluster_files, [format_member_entry(member)])
    return ClusterRestoreInProgress(installer, plan, result)


def _abort_if_node_release_is_too_old(plan: RestorePlan) -> None:
    """Abort if a node would start with a release that deletes the files that are newer than the backup."""
    names = [*(target.name for target, _ in plan.voters), *(target.name for target in plan.followers)]
    outdated = [name for name in names if re.match(r"0\.[0-3]\.", plan.installations[name]["release"])]
    if outdated:
        raise OperationAbortedError(
            f"a release before 0.4.0 is installed on {', '.join(outdated)}, and would delete the models and games that"
            " are newer than the backup; pass a newer release with --to. Nothing was changed."
        )


def _format_add_voter_command(target: NamedMachine, member: Member) -> str:
    options = ("--address", member.host, "--set", f"port={member.port}", "--set", f"raft_port={member.raft_port}")
    return f"ringrift-node fleet add-voter {target.format_as_argument()} {shlex.join(options)}"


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


def _restore_first_voter(installer: VoterInstaller, plan: RestorePlan, backup_path: Path) -> InstallResult:
    """Restore the backup on the first voter, stop the other nodes, and start that voter."""
    runner = installer.runner
    first_voter, member = plan.voters[0]
    voter_entry = format_member_entry(member)
    try:
        result = installer.install_node(first_voter, member, [voter_entry], start=False)
    except MachineFailed as error:
        raise OperationAbortedError(f"{first_voter.name}: {error}; the backup was not restored.") from error

    async def upload_and_restore(name: str, shell: SshMachineConnection) -> Any:
        size = backup_path.stat().st_size
        with backup_path.open("rb") as file:
            for offset in range(0, size, PART_BYTES):
                if offset:
                    runner.reporter.report_upload_progress(name, offset, size)
                await shell.send_request("upload", {"part": file.read(PART_BYTES)}, offset=offset, size=size)
        return await shell.send_request("restore", release=result.release, voter=voter_entry)

    responses = runner.run_action([first_voter], upload_and_restore)
    if not responses:
        raise OperationAbortedError("the backup was not restored; fix the error above and run this command again.")
    other_machines = [*(target for target, _ in plan.voters[1:]), *plan.followers]
    responses |= runner.broadcast_request(other_machines, "stop", archive_log=True)
    for name, response in responses.items():
        report_archived_raft_log(runner, name, response)
    for target in other_machines:
        if target.name not in responses and plan.installations[target.name]["has_raft_log"]:
            raise OperationAbortedError(
                "an old Raft log is still in place; run this command again with --replace-logs."
            )

    async def start_voter(name: str, shell: SshMachineConnection) -> None:
        await shell.send_request("switch", release=result.release, restart=True)
        await wait_until_node_ready(shell, installer.spec.ready_s, runner.make_progress_callback(name))

    if not runner.run_action([first_voter], start_voter):
        raise OperationAbortedError(
            f"the restored voter is not ready; fix the error above, run `ringrift-node fleet stop "
            f"{first_voter.format_as_argument()}`, and run this command again with --replace-logs."
        )
    return result
