"""The arguments and output of `fleet install`, which installs nodes over SSH."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import replace

from click.exceptions import Exit

from executors.storage.addresses import is_loopback
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.client.defaults import DEFAULT_API, find_saved_cluster
from ringrift_cluster.config.members import parse_member
from ringrift_cluster.config.network_exposure import GROWTH_HINT
from ringrift_cluster.extensions.ssh_fleet.commands.node_options import parse_node_settings, read_setting_files
from ringrift_cluster.extensions.ssh_fleet.install import InstallSpec
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine, reject_duplicate_names, resolve_machine
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.workflows.certificates import require_quorum_without_revoked_voters
from ringrift_cluster.extensions.ssh_fleet.workflows.cluster_requests import JoinTokenIssuer
from ringrift_cluster.extensions.ssh_fleet.workflows.install import (
    get_wheel_or_raise,
    install_nodes_keeping_quorum,
    record_in_inventory,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.voter_lists import (
    fetch_voter_entries,
    read_saved_voter_entries,
    split_voter_entries,
)
from ringrift_cluster.fleet.errors import InvalidFleetInputError, VotersUnreachableError
from ringrift_cluster.fleet.saved_inventory import fetch_inventory, read_saved_inventory, save_inventory
from ringrift_cluster.protocol.fleet import Fleet


def run_install_command(
    call: CliContext,
    runner: MachineRunner,
    hosts: list[str],
    *,
    to: str,
    extra: str,
    voter_addresses: str,
    settings: list[str],
    files: list[str],
) -> None:
    """Install nodes and print each result. Exit with code 1 if any node is not ready."""
    wheel = get_wheel_or_raise(to)
    voters = split_voter_entries(voter_addresses)
    if voters and _is_default_api_address(call.api):
        # The default address may belong to a different cluster than the one being created.
        call = replace(call, api=",".join(parse_member(voter).address for voter in voters))
    with call.connect() as client:
        fleet = Fleet([], [])
        if not voters:
            fleet, voters = _fetch_inventory_and_voters(call, client, hosts)
        try:
            targets = [resolve_machine(text, fleet) for text in hosts]
            reject_duplicate_names(targets)
            runner.reject_unused_forget_host_key_options([target.name for target in targets])
            overrides = parse_node_settings(settings, validate=not to)
            specs = {}
            for target in targets:
                contents = read_setting_files(files, target.name, call.ca_certificate_path)
                specs[target.name] = InstallSpec(wheel, voters, extra, overrides, contents, keeps_release=not to)
            _reject_loopback_voters(voters, targets)
        except (ValueError, OSError) as error:
            raise InvalidFleetInputError.from_error(error) from error
        targets = runner.confirm_unknown_host_keys(targets)
        voter_ids = _identify_voters(client, fleet, voters)
        if call.saved_cluster and any(target.name in voter_ids for target in targets):
            require_quorum_without_revoked_voters(client, call.saved_cluster, renewed_names=())
        uses_tokens = call.token is not None or call.token_file_path is not None
        join_tokens = JoinTokenIssuer(call, client) if uses_tokens else None
        installed = install_nodes_keeping_quorum(runner, client, targets, specs, join_tokens, voter_ids)
        if installed:
            record_in_inventory(runner, client, targets, installed)
            save_inventory(call.saved_cluster, client.fleet())
    names_with_other_release = [name for name, result in installed.items() if result.release != wheel.release]
    if names_with_other_release and not to:
        runner.reporter.report_notice(
            f"kept the installed release on {', '.join(names_with_other_release)}; to deploy {wheel.release}, the"
            " release of this command, run `ringrift-node fleet update --restart`"
        )
    if failed_targets := [target for target in targets if target.name not in installed]:
        runner.reporter.report_notice(_describe_next_steps(failed_targets))
        raise Exit(EXIT_REFUSED)


def _describe_next_steps(failed_targets: list[NamedMachine]) -> str:
    names = ", ".join(target.name for target in failed_targets)
    advice = f"the installation has not finished on {names}. Fix the errors above and run this command again"
    # An entry would bind the name to the host key of a machine that the operator may give up.
    unrecorded_target = next((target for target in failed_targets if not target.version), None)
    if unrecorded_target is None:
        return advice
    argument = unrecorded_target.format_as_argument()
    return (
        f"{advice}; a new machine enters the inventory only when this command finds its node ready. A node that was"
        f" started keeps trying to join; to stop it, run `ringrift-node fleet stop {argument}`"
    )


def _fetch_inventory_and_voters(call: CliContext, client: Client, hosts: list[str]) -> tuple[Fleet, tuple[str, ...]]:
    """Return the inventory and the voter list. To repair voters while the cluster is down, use the saved copies."""
    try:
        return fetch_inventory(call, client), fetch_voter_entries(client)
    except VotersUnreachableError:
        entries = read_saved_voter_entries(call.saved_cluster)
        if {entry.partition("=")[0] for entry in entries}.isdisjoint(host.partition("=")[0] for host in hosts):
            raise
        return read_saved_inventory(call.saved_cluster), entries


def _identify_voters(client: Client, fleet: Fleet, entries: tuple[str, ...]) -> dict[str, str]:
    """Return the node ID of each machine that has a voter."""
    names = [parse_member(entry).id for entry in entries]
    if not fleet.machines:
        with suppress(ClientError):  # The list in --cluster may be outdated, or for a cluster that is not running.
            names += [row.node_id for row in client.voters().voters]
    voter_ids = {view.name: view.node_id or view.name for view in fleet.machines if view.votes}
    return {name: name for name in names} | voter_ids


def _is_default_api_address(api: str) -> bool:
    """Check whether `--api` has a value that it would also have if it were omitted."""
    if api in (DEFAULT_API, os.environ.get("RINGRIFT_API")):
        return True
    cluster_files = find_saved_cluster()
    return cluster_files is not None and api == cluster_files.read_api_addresses()


def _reject_loopback_voters(voters: tuple[str, ...], targets: list[NamedMachine]) -> None:
    """Raise ValueError if a voter has a loopback address that a remote machine would have to connect to."""
    local = [member.id for member in map(parse_member, voters) if is_loopback(member.host)]
    remote = [target.name for target in targets if not is_loopback(target.machine.address)]
    if local and remote:
        raise ValueError(f"voter {local[0]} listens on loopback, so {remote[0]} cannot reach it. {GROWTH_HINT}")
