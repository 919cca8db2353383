"""The `fleet add-voter` and `fleet replace-voter` commands, and the steps that they share with `fleet restore`."""

from __future__ import annotations

import asyncio
import time
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from executors.drivers.ssh.login import resolve_host_name
from ringrift_cluster.cli.commands.certs import issue_node_certificate, read_key_pair, write_files
from ringrift_cluster.cli.commands.fleet.certificates import renew_browser_certificate, trusts_authority
from ringrift_cluster.cli.commands.fleet.create import VOTER_DAYS
from ringrift_cluster.cli.commands.fleet.install import (
    NamedMachine,
    empty_join_token,
    install_all,
    is_token_rejected,
    parse_node_settings,
    print_result,
    progress_printer,
    read_setting_files,
    record_in_inventory,
    require_wheel,
    voter_addresses,
)
from ringrift_cluster.cli.commands.fleet.machines import (
    Machines,
    managed_machines,
    named_machines,
    read_authority,
    require_own_cluster,
)
from ringrift_cluster.cli.commands.fleet.saved_inventory import fetch_inventory
from ringrift_cluster.cli.core.context import EXIT_REFUSED, EXIT_USAGE, CliContext, fail
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.client.defaults import OwnCluster
from ringrift_cluster.config.members import (
    Member,
    SettingsError,
    format_host_port,
    is_loopback,
    parse_member,
    parse_voter_list,
    voter_count_warning,
)
from ringrift_cluster.fleet.install import InstallResult, InstallSpec
from ringrift_cluster.fleet.on_machine import read_optional_text
from ringrift_cluster.fleet.ssh import MachineFailed, ssh_target
from ringrift_cluster.fleet.update_order import UP_TO_DATE_STATE
from ringrift_cluster.protocol.fleet import Fleet
from ringrift_cluster.protocol.voters import VoterList
from ringrift_cluster.security.certs import KeyPair

#: How long a promotion is retried. A node on a new machine joins only after its predecessor has become suspect.
PROMOTION_RETRY_S = 120.0


def voter_entry(member: Member) -> str:
    return f"{member.id}={member.address}/{member.raft_port}"


@dataclass(frozen=True)
class VoterInstaller:
    """Installs nodes with the credentials of a voter."""

    machines: Machines
    cluster_files: OwnCluster
    authority: KeyPair
    root_token: str
    #: The release, extras and settings. Its voter list and files are ignored.
    spec: InstallSpec

    def install(
        self, target: NamedMachine, member: Member, voters: Sequence[str], *, start: bool = True
    ) -> InstallResult:
        """Install a node that is reachable at the address of `member`. Raises MachineFailed."""
        # The node is not in the voter list yet, so `install` would neither choose its address nor check its ports.
        ports = [member.port, member.raft_port]
        host_info = self.machines.ask([target], "look", host=member.host, ports=ports).get(target.name)
        if host_info is not None and host_info["taken"] and not host_info["pid"]:
            raise MachineFailed(
                f"port {host_info['taken'][0]} is already in use on the machine; choose other ports with --set "
                "port=NUMBER"
            )
        certs = self.cluster_files.certs
        issue_node_certificate(certs, member.id, True, (member.host,), VOTER_DAYS, self.authority)
        pair = read_key_pair(certs, member.id)
        files = read_setting_files([], member.id, self.cluster_files.ca)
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
        access, as_json = self.machines.access, self.machines.as_json
        results = asyncio.run(
            install_all([target], {target.name: spec}, access, 1, empty_join_token, as_json=as_json, start=start)
        )
        if not results:
            raise MachineFailed("the node could not be installed")
        return results[target.name]

    def add(self, client: Client, target: NamedMachine, member: Member) -> None:
        """Install a node as a follower and promote it to a voter. Raises MachineFailed."""
        result = self.install(target, member, voter_addresses(client))
        record_in_inventory(client, [target], {target.name: result}, keep_folder=bool(self.machines.access.root))
        deadline, request_id, last_error = time.monotonic() + PROMOTION_RETRY_S, uuid.uuid4().hex, ""
        while True:
            try:
                client.add_voter(member.id, request_id)
            except ClientError as error:
                if time.monotonic() > deadline:
                    raise MachineFailed(f"the node could not be promoted: {error}") from error
                if str(error) != last_error:
                    progress_printer(member.id)(f"not promoted yet: {error}")
                last_error = str(error)
                time.sleep(1.0)  # Give the new node time to catch up before the next request.
            else:
                self.machines.report(member.id, "is a voter", voter=True)
                return


def save_voters(cluster_files: OwnCluster, voters: Sequence[str]) -> None:
    """Save the voter list and the addresses that commands connect to."""
    members = parse_voter_list(tuple(voters))
    write_files((cluster_files.voters, "\n".join(map(voter_entry, members)).encode(), 0o600))
    cluster_files.keep_addresses(f"https://{member.address}" for member in members)


def distribute_voter_list(machines: Machines, targets: Sequence[NamedMachine], voters: Sequence[str]) -> None:
    """Write the voter list to the node configuration on each machine."""
    advice = "; its voter list is outdated until you run `ringrift-node fleet install {name}`"
    machines.ask(targets, "set_voters", advice, voters=list(voters))


def voter_spec(to: str, extra: str, settings: Sequence[str]) -> InstallSpec:
    """Build the installation parameters from the options. Exit with an error if one is invalid."""
    try:
        overrides = parse_node_settings(list(settings), known=not to)
    except (ValueError, SettingsError) as error:
        raise fail(f"{str(error).rstrip('.')}.", EXIT_USAGE) from error
    return InstallSpec(require_wheel(to), (), extra, overrides, keeps_release=not to)


def change_obstacle(voters: VoterList, old: str, new: str, known_nodes: Sequence[str]) -> str:
    """Return why `new` cannot be added in place of `old`, or an empty string. `old` is empty for an addition."""
    states = {row.node_id: row.state for row in voters.voters}
    if voters.leader_id is None:
        return (
            "the cluster has no leader; start a majority of the voters with `ringrift-node fleet start`, or use "
            "`ringrift-node raft recover` or `ringrift-node fleet restore` if they are lost"
        )
    # If an earlier run was interrupted, `old` has been removed already.
    if old and old not in states and not (old in known_nodes and (new == old or new in states)):
        return f"{old} is not a voter; the voters are {', '.join(states)}"
    if old == new and [*states] == [old]:
        return f"{old} is the only voter, so its Raft log has no other copy; replace it with a voter of another name"
    if old != new and {old, new} <= states.keys() and len(states) % 2:
        return f"{new} is already a voter; name another machine, or run `ringrift-node voters remove {old}`"
    final = {*states, new} - ({old} - {new})
    healthy = {name for name in final if name == new or states[name] == UP_TO_DATE_STATE}
    remaining = [name for name in states if name != old]
    if old == new and sum(states[name] == UP_TO_DATE_STATE for name in remaining) <= len(remaining) // 2:
        healthy = set()
    if len(healthy) <= len(final) // 2:
        lagging = ", ".join(name for name in remaining if states[name] != UP_TO_DATE_STATE)
        return f"the cluster would lose its quorum, because these voters are not up to date: {lagging}"
    return ""


def change_voter(
    call: CliContext, machines: Machines, old: str, new: str, address: str, ca_key: Path | None, spec: InstallSpec
) -> None:
    """Add the machine `new` as a voter, and remove the voter `old` if one is named."""
    cluster_files = require_own_cluster(call, "`ringrift-node voters add` and `ringrift-node voters remove`")
    client = call.client
    fleet, voters = fetch_inventory(call, client), client.voters()
    (target,) = named_machines([new], fleet)
    if obstacle := change_obstacle(voters, old, target.name, [*(view.name for view in fleet.machines), *fleet.unknown]):
        raise fail(f"{obstacle}.", EXIT_REFUSED)
    authority = read_authority(cluster_files, ca_key)
    members = {member.id: member for member in map(parse_member, voter_addresses(client))}
    if target.name == old or target.name not in members:
        (target,) = machines.trusted([target])
        installation = machines.require(target, "inspect", "no voter was changed.")
        _require_suitable_machine(target, installation, cluster_files, fleet)
        member = _new_member(machines, target, address, {**installation, **spec.settings}, members, fleet)
        root_token = _find_root_token(call, machines, cluster_files, fleet, old)
        if target.name == old and old in members:
            _remove_voter(client, machines, old)
        if installation["has_raft_log"] or target.name == old:
            stopped = machines.require(target, "stop", "run this command again.", archive_log=True)
            if stopped["archive"]:
                machines.report(target.name, f"moved its Raft log to {stopped['archive']}", **stopped)
        try:
            VoterInstaller(machines, cluster_files, authority, root_token, spec).add(client, target, member)
        except MachineFailed as error:
            raise fail(f"{target.name}: {error}; fix the error and run this command again.", EXIT_REFUSED) from error
        save_voters(cluster_files, voter_addresses(client))
    if old != target.name and old in members:
        _remove_voter(client, machines, old)
    entries = voter_addresses(client)
    replaced = {old} - {target.name}
    targets = [other for other in managed_machines(fetch_inventory(call, client)) if other.name not in replaced]
    save_voters(cluster_files, entries)
    distribute_voter_list(machines, targets, entries)
    renew_browser_certificate(cluster_files, authority, as_json=call.as_json)
    names = [parse_member(entry).id for entry in entries]
    print_result({"voters": names}, f"voters: {', '.join(names)}", call.as_json)
    if warning := voter_count_warning(len(names)):
        print_text(f"! {warning}", err=True)
    if old and replaced:
        print_text(f"{old} still has the root token; run `ringrift-node fleet uninstall {old}` to delete it", err=True)


def _remove_voter(client: Client, machines: Machines, name: str) -> None:
    client.remove_voter(name, uuid.uuid4().hex)
    machines.report(name, "is no longer a voter", voter=False)


def _is_other_machine(target: NamedMachine, fleet: Fleet) -> bool:
    """Check whether the inventory has a machine of the same name at another address."""
    return any(view.name == target.name and not target.is_at(view.machine) for view in fleet.machines)


def _require_suitable_machine(
    target: NamedMachine, installation: Mapping[str, Any], cluster_files: OwnCluster, fleet: Fleet
) -> None:
    """Exit with an error if the machine has another cluster's node, or its name belongs to a running node."""
    if installation["installed"] and not trusts_authority(installation["authority"], cluster_files.ca.read_bytes()):
        raise fail(
            f"{installation['folder']} contains a node of another cluster; choose another machine or --dir.",
            EXIT_REFUSED,
        )
    if installation["node_id"] != target.name:
        raise fail(
            f"the node on {target.name} has the ID {installation['node_id']}; a voter must have its machine's name.",
            EXIT_REFUSED,
        )
    is_up = any(view.name == target.name and view.state.startswith("up") for view in fleet.machines)
    if is_up and _is_other_machine(target, fleet):
        raise fail(
            f"{target.name} is running on another machine; give the new machine another name, or stop that node and "
            "wait until `ringrift-node nodes` no longer shows it as alive.",
            EXIT_REFUSED,
        )


def _new_member(
    machines: Machines,
    target: NamedMachine,
    address: str,
    settings: Mapping[str, Any],
    members: Mapping[str, Member],
    fleet: Fleet,
) -> Member:
    """Choose the address of a new voter. The default ports are those of the node, or else of an existing voter."""
    model = members.get(target.name) or next(iter(members.values()))
    port = settings["port"] or model.port
    raft_port = settings["raft_port"] or (model.raft_port if port == model.port else port + 1)
    try:
        if address:
            host = parse_member(f"{target.name}={format_host_port(address.strip('[]'), port)}").host
        elif target.name in members and not _is_other_machine(target, fleet):
            host = model.host
        else:
            host = resolve_host_name(ssh_target(target.machine, machines.access))
        member = Member(target.name, host, port, raft_port)
        parse_voter_list(tuple(map(voter_entry, {**members, member.id: member}.values())))
    except (SettingsError, ValueError) as error:
        raise fail(f"{error} Change --address or --set port=NUMBER.", EXIT_USAGE) from error
    if is_loopback(host) != is_loopback(model.host):
        raise fail(
            f"{target.name} at {host} and voter {model.id} at {model.host} cannot reach each other, because one address"
            " is a loopback address; specify another --address.",
            EXIT_USAGE,
        )
    return member


def _find_root_token(call: CliContext, machines: Machines, cluster_files: OwnCluster, fleet: Fleet, old: str) -> str:
    """Return the operator's copy of the root token, or else read it from a voter. Exit with an error on failure."""
    if (token := read_optional_text(cluster_files.root_token)) and not is_token_rejected(call, token):
        return token
    # The voter that is being replaced is asked last, because its machine may be gone.
    for view in sorted((view for view in fleet.machines if view.votes), key=lambda view: view.name == old):
        for response in machines.ask([NamedMachine(view.name, view.machine)], "root_token").values():
            if response["token"]:
                return str(response["token"])
    raise fail(f"no voter provided the root token; copy it to {cluster_files.root_token}.", EXIT_REFUSED)
