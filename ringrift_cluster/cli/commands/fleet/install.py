"""The arguments and output of `fleet install`, which installs nodes over SSH."""

from __future__ import annotations

import os
from dataclasses import replace

from click.exceptions import Exit

from ringrift_cluster.cli.commands.fleet.node_options import parse_node_settings, read_setting_files
from ringrift_cluster.cli.core.context import EXIT_REFUSED, CliContext
from ringrift_cluster.client.defaults import DEFAULT_API, find_saved_cluster
from ringrift_cluster.config.members import SettingsError, is_loopback, parse_member
from ringrift_cluster.fleet.errors import InvalidFleetInputError
from ringrift_cluster.fleet.install import InstallSpec
from ringrift_cluster.fleet.machines import NamedMachine, reject_duplicate_names, resolve_machine
from ringrift_cluster.fleet.runner import MachineRunner
from ringrift_cluster.fleet.saved_inventory import fetch_inventory, save_inventory
from ringrift_cluster.fleet.workflows.cluster_requests import JoinTokenIssuer
from ringrift_cluster.fleet.workflows.install import get_wheel_or_raise, install_nodes, record_in_inventory
from ringrift_cluster.fleet.workflows.voter_lists import fetch_voter_entries, split_voter_entries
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
        fleet = Fleet([], []) if voters else fetch_inventory(call, client)
        voters = voters or fetch_voter_entries(client)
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
        except (ValueError, SettingsError, OSError) as error:
            raise InvalidFleetInputError.from_error(error) from error
        targets = runner.confirm_unknown_host_keys(targets)
        uses_tokens = call.token is not None or call.token_file_path is not None
        join_tokens = JoinTokenIssuer(call, client) if uses_tokens else None
        installed = install_nodes(runner, targets, specs, join_tokens)
        record_in_inventory(runner, client, targets, installed)
        save_inventory(call.saved_cluster, client.fleet())
    names_with_other_release = [name for name, result in installed.items() if result.release != wheel.release]
    if names_with_other_release and not to:
        runner.reporter.report_notice(
            f"kept the installed release on {', '.join(names_with_other_release)}; to deploy {wheel.release}, the"
            " release of this command, run `ringrift-node fleet update --restart`"
        )
    if len(installed) < len(targets):
        raise Exit(EXIT_REFUSED)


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
        raise ValueError(
            f"voter {local[0]} listens on loopback, so {remote[0]} cannot reach it; start the voters with --bind"
        )
