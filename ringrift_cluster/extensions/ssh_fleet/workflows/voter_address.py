"""Gives a voter a new address. The voter keeps its Raft log, so this also works for the only voter of a cluster."""

from __future__ import annotations

import re
import uuid
from dataclasses import dataclass, replace
from pathlib import Path

from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.config.members import Member, SettingsError, is_wildcard_address, parse_member, parse_voter_list
from ringrift_cluster.extensions.ssh_client.login import resolve_host_name
from ringrift_cluster.extensions.ssh_fleet.install import InstallSpec, wait_until_node_ready
from ringrift_cluster.extensions.ssh_fleet.machines import (
    NamedMachine,
    list_managed_machines,
    resolve_machine_arguments,
)
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.ssh import MachineFailed, SshMachineConnection, build_ssh_target
from ringrift_cluster.extensions.ssh_fleet.workflows.certificates import (
    ca_bundle_contains_certificate,
    read_authority_key_pair,
    renew_browser_certificate,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.install import record_in_inventory
from ringrift_cluster.extensions.ssh_fleet.workflows.voter_lists import (
    fetch_voter_entries,
    format_member_entry,
    read_saved_voter_entries,
    save_voter_list,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.voters import PROMOTION_RETRY_S, VoterInstaller
from ringrift_cluster.fleet.cluster_access import ClusterAccess
from ringrift_cluster.fleet.errors import InvalidFleetInputError, OperationAbortedError
from ringrift_cluster.fleet.saved_inventory import fetch_inventory, fetch_inventory_or_saved_copy
from ringrift_cluster.protocol.fleet import Fleet
from ringrift_cluster.protocol.quorum import UP_TO_DATE_STATE, explain_why_restart_is_unsafe, list_voter_states


@dataclass(frozen=True)
class AddressChange:
    """A voter and its new address."""

    target: NamedMachine
    member: Member
    #: All voters in the format of `--cluster`, with the new address.
    voter_entries: tuple[str, ...]
    fleet: Fleet
    is_cluster_running: bool


def find_address_change(
    cluster: ClusterAccess, runner: MachineRunner, machine: str, address: str
) -> AddressChange | None:
    """Return the change if the arguments of `fleet add-voter` give a voter another address. Raises FleetError."""
    if cluster.saved_cluster is None or not (address or "=" in machine):
        return None
    fleet, is_current = fetch_inventory_or_saved_copy(cluster)
    old_entries = fetch_voter_entries(cluster.client) if is_current else read_saved_voter_entries(cluster.saved_cluster)
    members = {member.id: member for member in map(parse_member, old_entries)}
    (target,) = resolve_machine_arguments([machine], fleet)
    recorded = next((view.machine for view in fleet.machines if view.name == target.name), None)
    if recorded is None or target.name not in members:
        return None
    old_member = members[target.name]
    try:
        host = address.strip("[]") or resolve_host_name(build_ssh_target(target.machine, runner.access))
        if is_wildcard_address(host) or not re.fullmatch(r"[\w.:-]+", host):
            raise ValueError(f"{host!r} is not a host name or an IP address that other nodes can reach.")
        member = replace(old_member, host=host)
        old_ssh_host = resolve_host_name(build_ssh_target(recorded, runner.access))
        if not address and old_member.host != old_ssh_host:
            member = old_member  # The voters use a private network, or an interrupted command has changed the address.
        entries = tuple(map(format_member_entry, {**members, member.id: member}.values()))
        parse_voter_list(entries)
    except (SettingsError, ValueError) as error:
        raise InvalidFleetInputError(f"{error} Change --address.") from error
    if member == old_member and target.has_same_ssh_address(recorded):
        return None
    return AddressChange(target, member, entries, fleet, is_current)


def change_voter_address(
    cluster: ClusterAccess, runner: MachineRunner, change: AddressChange, ca_key: Path | None, spec: InstallSpec
) -> None:
    """Update the voter's certificate and settings, and every copy of its address. Raises FleetError."""
    cluster_files, member, entries = cluster.saved_cluster, change.member, change.voter_entries
    assert cluster_files is not None
    authority = read_authority_key_pair(cluster_files, ca_key)
    runner.validate_forget_host_key_options([change.target], change.fleet if change.is_cluster_running else None)
    (target,) = runner.confirm_unknown_host_keys([change.target])
    installation = runner.send_request_or_abort(target, "inspect", "nothing was changed.")
    is_own_node = installation["node_id"] == member.id and ca_bundle_contains_certificate(
        installation["authority"], authority.cert
    )
    if not (is_own_node and installation["has_raft_log"]):
        raise OperationAbortedError(
            f"{member.id} is already a voter, and {installation['folder']} on this machine does not contain its Raft "
            f"log; to use this machine instead, run `ringrift-node fleet replace-voter {member.id} "
            f"{target.format_as_argument()}`. Nothing was changed."
        )
    if change.is_cluster_running:
        _require_quorum_during_restart(cluster.client, member.id)
    root_token = runner.send_request_or_abort(target, "root_token", "nothing was changed.")["token"]
    installer = VoterInstaller(runner, cluster_files, authority, root_token, spec)
    advice = "fix the error and run this command again."
    try:
        result = installer.install_node(target, member, entries, start=False)
    except MachineFailed as error:
        raise OperationAbortedError(f"{target.name}: {error}; {advice}") from error
    runner.send_request_or_abort(target, "switch", advice, release=result.release, restart=True)
    save_voter_list(cluster_files, entries)
    cluster = cluster.with_addresses(cluster_files.read_api_addresses())
    with cluster.connect(retry_s=PROMOTION_RETRY_S) as client:
        if not runner.run_action([target], lambda name, shell: wait_until_node_ready(shell, spec.ready_s)):
            raise OperationAbortedError(advice)
        try:
            client.add_voter(member.id, uuid.uuid4().hex)
        except ClientError as error:
            raise OperationAbortedError(f"the new address was not recorded: {error}; {advice}") from error
        others = [other for other in list_managed_machines(client.fleet()) if other.name != target.name]
        _update_other_nodes(runner, others, entries)
        # The inventory comes last, because its old SSH address makes a repeated command continue.
        record_in_inventory(runner, client, [target], {target.name: result})
        fetch_inventory(cluster, client)
    renew_browser_certificate(runner.reporter, cluster_files, authority)
    runner.report_machine_result(member.id, f"is a voter at {member.address}", voter=True, address=member.address)


def _require_quorum_during_restart(client: Client, name: str) -> None:
    voters = client.voters()
    states = list_voter_states(voters)
    is_needed = voters.leader_id is not None and states.get(name) == UP_TO_DATE_STATE
    if is_needed and (obstacle := explain_why_restart_is_unsafe(name, states)):
        raise OperationAbortedError(f"cannot restart {name} at a new address: {obstacle}. Nothing was changed.")


def _update_other_nodes(runner: MachineRunner, targets: list[NamedMachine], entries: tuple[str, ...]) -> None:
    """Write the voter list. Followers of a single voter can learn its address only by restarting."""

    async def update_node(name: str, shell: SshMachineConnection) -> None:
        await shell.send_request("set_voters", voters=list(entries))
        if len(entries) == 1 and (await shell.send_request("inspect"))["running"]:
            await shell.send_request("stop")
            await shell.send_request("start")

    runner.run_action(
        targets, update_node, "; it has the old address until you run `ringrift-node fleet install {name}`"
    )
