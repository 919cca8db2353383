"""Adds and replaces voters over SSH. A restore uses the same steps to add its voters."""

from __future__ import annotations

import time
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from executors.storage.addresses import is_loopback
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.config.members import (
    Member,
    SettingsError,
    build_voter_count_warning,
    format_host_port,
    parse_member,
    parse_voter_list,
)
from ringrift_cluster.extensions.ssh_client.login import resolve_host_name
from ringrift_cluster.extensions.ssh_fleet.install import InstallResult, InstallSpec
from ringrift_cluster.extensions.ssh_fleet.machines import (
    NamedMachine,
    is_name_taken_by_other_machine,
    list_managed_machines,
    resolve_machine_arguments,
)
from ringrift_cluster.extensions.ssh_fleet.quorum import ELECTION_WAIT_S
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.ssh import MachineFailed, build_ssh_target
from ringrift_cluster.extensions.ssh_fleet.workflows.certificates import (
    ca_bundle_contains_certificate,
    read_authority_key_pair,
    read_ca_and_revocation_list,
    renew_browser_certificate,
    require_cluster_directory,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.cluster_requests import is_token_rejected
from ringrift_cluster.extensions.ssh_fleet.workflows.install import install_nodes, record_in_inventory
from ringrift_cluster.extensions.ssh_fleet.workflows.voter_lists import (
    distribute_voter_list,
    fetch_voter_entries,
    format_member_entry,
    save_voter_list,
)
from ringrift_cluster.fleet.certificate_files import VOTER_DAYS, issue_node_certificate, read_key_pair
from ringrift_cluster.fleet.cluster_access import ClusterAccess
from ringrift_cluster.fleet.errors import InvalidFleetInputError, OperationAbortedError
from ringrift_cluster.fleet.on_machine import read_optional_text
from ringrift_cluster.fleet.saved_inventory import fetch_inventory
from ringrift_cluster.protocol.fleet import Fleet
from ringrift_cluster.protocol.quorum import UP_TO_DATE_STATE
from ringrift_cluster.protocol.voters import VoterList
from ringrift_cluster.security.certs import KeyPair

#: How long a promotion is retried. A node on a new machine joins only after its predecessor has become suspect.
PROMOTION_RETRY_S = 120.0


@dataclass(frozen=True)
class VoterInstaller:
    """Installs nodes with the credentials of a voter."""

    runner: MachineRunner
    cluster_files: SavedClusterDirectory
    authority: KeyPair
    root_token: str
    #: The release, extras and settings. Its voter list and files are ignored.
    spec: InstallSpec

    def install_node(
        self, target: NamedMachine, member: Member, voters: Sequence[str], *, start: bool = True
    ) -> InstallResult:
        """Install a node that is reachable at the address of `member`. Raises MachineFailed."""
        # The node is not in the voter list yet, so `install_nodes` neither chooses its address nor checks its ports.
        ports = [member.port, member.raft_port]
        host_info = self.runner.broadcast_request([target], "look", host=member.host, ports=ports).get(target.name)
        if host_info is not None and host_info["taken"] and not host_info["pid"]:
            raise MachineFailed(
                f"port {host_info['taken'][0]} is already in use on the machine; choose other ports with --set "
                "port=NUMBER"
            )
        certs = self.cluster_files.certs_dir
        issue_node_certificate(certs, member.id, True, (member.host,), VOTER_DAYS, self.authority)
        pair = read_key_pair(certs, member.id)
        files = read_ca_and_revocation_list(self.cluster_files.ca_cert_path)
        files |= {"auth_token_file": self.root_token.encode(), "tls_cert": pair.cert, "tls_key": pair.key}
        settings = {
            "bind": host_info["bind"] if host_info else member.host,
            "port": member.port,
            "raft_port": member.raft_port,
            "advertise": member.address,
            "role": None,
            **self.spec.settings,
        }
        spec = replace(self.spec, cluster=tuple(voters), settings=settings, files=files)
        results = install_nodes(self.runner, [target], {target.name: spec}, start=start)
        if not results:
            raise MachineFailed("the node could not be installed")
        return results[target.name]

    def install_and_promote(self, client: Client, target: NamedMachine, member: Member) -> None:
        """Install a node as a follower and promote it to a voter. Raises MachineFailed."""
        result = self.install_node(target, member, fetch_voter_entries(client))
        record_in_inventory(self.runner, client, [target], {target.name: result})
        deadline = time.monotonic() + PROMOTION_RETRY_S
        request_id = uuid.uuid4().hex
        last_error = ""
        while True:
            try:
                client.add_voter(member.id, request_id)
            except ClientError as error:
                if time.monotonic() > deadline:
                    raise MachineFailed(f"the node could not be promoted: {error}") from error
                if str(error) != last_error:
                    self.runner.reporter.report_progress(member.id, f"not promoted yet: {error}")
                last_error = str(error)
                time.sleep(1.0)  # Give the new node time to catch up before the next request.
            else:
                self.runner.report_machine_result(member.id, "is a voter", voter=True)
                return


def fetch_voters_after_election(client: Client) -> VoterList:
    """Return the voters as soon as they have a leader, or without a leader after `ELECTION_WAIT_S`."""
    deadline = time.monotonic() + ELECTION_WAIT_S
    voters = client.voters()
    while voters.leader_id is None and time.monotonic() < deadline:
        time.sleep(0.5)  # An election takes about this long.
        voters = client.voters()
    return voters


def find_voter_change_obstacle(voters: VoterList, old: str, new: str, known_nodes: Sequence[str]) -> str:
    """Return why `new` cannot be added in place of `old`, or an empty string. `old` is empty for an addition."""
    states = {row.node_id: row.state for row in voters.voters}
    if voters.leader_id is None:
        return (
            "the cluster has no leader; start a majority of the voters with `ringrift-node fleet start`, or use "
            "`ringrift-node cluster raft recover` or `ringrift-node fleet restore` if they are lost"
        )
    is_rebuild = old == new
    # If an earlier run was interrupted, `old` has been removed already.
    may_be_resuming = old in known_nodes and (is_rebuild or new in states)
    if old and old not in states and not may_be_resuming:
        return f"{old} is not a voter; the voters are {', '.join(states)}"
    if is_rebuild and list(states) == [old]:
        return f"{old} is the only voter, so its Raft log has no other copy; replace it with a voter of another name"
    if not is_rebuild and old in states and new in states and len(states) % 2:
        return f"{new} is already a voter; name another machine, or run `ringrift-node cluster voters remove {old}`"

    remaining = {name for name in states if name != old}
    up_to_date = {name for name in remaining if states[name] == UP_TO_DATE_STATE}
    # A voter that is rebuilt is removed first, so the other voters need a quorum without it.
    loses_quorum_meanwhile = is_rebuild and len(up_to_date) <= len(remaining) // 2
    loses_quorum_afterwards = len(up_to_date | {new}) <= len(remaining | {new}) // 2
    if loses_quorum_meanwhile or loses_quorum_afterwards:
        lagging = ", ".join(name for name in states if name in remaining - up_to_date)
        return f"the cluster would lose its quorum, because these voters are not up to date: {lagging}"
    return ""


def add_or_replace_voter(
    cluster: ClusterAccess,
    runner: MachineRunner,
    old: str,
    new: str,
    address: str,
    ca_key: Path | None,
    spec: InstallSpec,
) -> None:
    """Add the machine `new` as a voter, and remove the voter `old` if one is named. Raises FleetError."""
    cluster_files = require_cluster_directory(cluster, "`ringrift-node cluster voters`")
    client = cluster.client
    fleet = fetch_inventory(cluster, client)
    voters = fetch_voters_after_election(client)
    (target,) = resolve_machine_arguments([new], fleet)
    runner.validate_forget_host_key_options([target], fleet)
    known_nodes = [*(view.name for view in fleet.machines), *fleet.unknown]
    if obstacle := find_voter_change_obstacle(voters, old, target.name, known_nodes):
        raise OperationAbortedError(f"{obstacle}.")
    authority = read_authority_key_pair(cluster_files, ca_key)
    members = {member.id: member for member in map(parse_member, fetch_voter_entries(client))}
    is_rebuild = target.name == old

    if is_rebuild or target.name not in members:
        (target,) = runner.confirm_unknown_host_keys([target])
        installation = runner.send_request_or_abort(target, "inspect", "no voter was changed.")
        _reject_machine_with_conflicting_node(target, installation, cluster_files, fleet)
        member = _choose_voter_address(runner, target, address, {**installation, **spec.settings}, members, fleet)
        root_token = _find_root_token(cluster, runner, cluster_files, fleet, old)
        if is_rebuild and old in members:
            _remove_voter(client, runner, old)
        if installation["has_raft_log"] or is_rebuild:
            response = runner.send_request_or_abort(target, "stop", "run this command again.", archive_log=True)
            report_archived_raft_log(runner, target.name, response)
        installer = VoterInstaller(runner, cluster_files, authority, root_token, spec)
        try:
            installer.install_and_promote(client, target, member)
        except MachineFailed as error:
            raise OperationAbortedError(f"{target.name}: {error}; fix the error and run this command again.") from error
        save_voter_list(cluster_files, fetch_voter_entries(client))
    if not is_rebuild and old in members:
        _remove_voter(client, runner, old)

    replaced_name = "" if is_rebuild else old
    entries = fetch_voter_entries(client)
    managed_machines = list_managed_machines(fetch_inventory(cluster, client))
    save_voter_list(cluster_files, entries)
    distribute_voter_list(runner, [other for other in managed_machines if other.name != replaced_name], entries)
    renew_browser_certificate(runner.reporter, cluster_files, authority)
    names = [parse_member(entry).id for entry in entries]
    runner.reporter.report_result({"voters": names}, f"voters: {', '.join(names)}")
    if warning := build_voter_count_warning(len(names)):
        runner.reporter.report_notice(f"! {warning}")
    if replaced_name:
        runner.reporter.report_notice(
            f"{old} still has the root token; run `ringrift-node fleet uninstall {old}` to delete it"
        )


def report_archived_raft_log(runner: MachineRunner, name: str, response: Mapping[str, Any]) -> None:
    """Report where a `stop` or `restore` request moved a node's Raft log, if the node had one."""
    if response["archive"]:
        runner.report_machine_result(name, f"moved its Raft log to {response['archive']}", **response)


def _remove_voter(client: Client, runner: MachineRunner, name: str) -> None:
    client.remove_voter(name, uuid.uuid4().hex)
    runner.report_machine_result(name, "is no longer a voter", voter=False)


def _reject_machine_with_conflicting_node(
    target: NamedMachine, installation: Mapping[str, Any], cluster_files: SavedClusterDirectory, fleet: Fleet
) -> None:
    """Abort if the machine has another cluster's node, or its name belongs to a running node."""
    if installation["installed"] and not ca_bundle_contains_certificate(
        installation["authority"], cluster_files.ca_cert_path.read_bytes()
    ):
        raise OperationAbortedError(
            f"{installation['folder']} contains a node of another cluster; choose another machine or --dir."
        )
    if installation["node_id"] != target.name:
        raise OperationAbortedError(
            f"the node on {target.name} has the ID {installation['node_id']}; a voter must have its machine's name."
        )
    is_up = any(view.name == target.name and view.state.startswith("up") for view in fleet.machines)
    if is_up and is_name_taken_by_other_machine(target, fleet):
        raise OperationAbortedError(
            f"{target.name} is running on another machine; give the new machine another name, or stop that node and "
            "wait until `ringrift-node nodes` no longer shows it as alive."
        )


def choose_voter_ports(settings: Mapping[str, Any], reference: Member) -> tuple[int, int]:
    """Return the HTTP and Raft ports of a new voter. The default ports are those of the voter `reference`."""
    port = settings.get("port") or reference.port
    default_raft_port = reference.raft_port if port == reference.port else port + 1
    return port, settings.get("raft_port") or default_raft_port


def _choose_voter_address(
    runner: MachineRunner,
    target: NamedMachine,
    address: str,
    settings: Mapping[str, Any],
    members: Mapping[str, Member],
    fleet: Fleet,
) -> Member:
    """Choose the address of a new voter. The default ports are those of the node, or else of an existing voter."""
    reference = members.get(target.name) or next(iter(members.values()))
    port, raft_port = choose_voter_ports(settings, reference)
    try:
        if address:
            host = parse_member(f"{target.name}={format_host_port(address.strip('[]'), port)}").host
        elif target.name in members and not is_name_taken_by_other_machine(target, fleet):
            host = reference.host
        else:
            host = resolve_host_name(build_ssh_target(target.machine, runner.access))
        member = Member(target.name, host, port, raft_port)
        new_members = {**members, member.id: member}
        parse_voter_list(tuple(map(format_member_entry, new_members.values())))
    except (SettingsError, ValueError) as error:
        raise InvalidFleetInputError(f"{error} Change --address or --set port=NUMBER.") from error
    if is_loopback(host) != is_loopback(reference.host):
        raise InvalidFleetInputError(
            f"{target.name} at {host} and voter {reference.id} at {reference.host} cannot reach each other, because one"
            " address is a loopback address; specify another --address."
        )
    return member


def _find_root_token(
    cluster: ClusterAccess, runner: MachineRunner, cluster_files: SavedClusterDirectory, fleet: Fleet, old: str
) -> str:
    """Return the operator's copy of the root token, or else read it from a voter. Raises OperationAbortedError."""
    token = read_optional_text(cluster_files.root_token_path)
    if token and not is_token_rejected(cluster, token):
        return token
    voters = [NamedMachine(view.name, view.machine) for view in fleet.machines if view.votes]
    # The voter that is being replaced is asked last, because its machine may be gone.
    for voter in sorted(voters, key=lambda voter: voter.name == old):
        response = runner.broadcast_request([voter], "root_token").get(voter.name)
        if response and response["token"]:
            return str(response["token"])
    raise OperationAbortedError(f"no voter provided the root token; copy it to {cluster_files.root_token_path}.")
