"""Removes every node of a cluster from its machine, and then forgets the saved cluster.

The installations are recorded before the first one is deleted. Only that record lets a repeated command tell a node
that is gone from a node that is in another directory or was installed by hand.
"""

from __future__ import annotations

import asyncio
import tempfile
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec

from executors.text.plurals import format_count
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.config.members import parse_member
from ringrift_cluster.config.node_settings import Settings
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine, list_managed_machines
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.ssh import SshMachineConnection
from ringrift_cluster.extensions.ssh_fleet.workflows import rented_machines
from ringrift_cluster.extensions.ssh_fleet.workflows.carry_over import RECORD_FILE
from ringrift_cluster.extensions.ssh_fleet.workflows.certificates import ca_bundle_contains_certificate
from ringrift_cluster.extensions.ssh_fleet.workflows.uninstall import POLL_INTERVAL_S, REASON, describe_deletion
from ringrift_cluster.extensions.ssh_fleet.workflows.voter_lists import (
    fetch_voter_entries,
    parse_configured_voters,
    read_saved_voter_entries,
)
from ringrift_cluster.fleet.certificate_files import write_files
from ringrift_cluster.fleet.cluster_access import ClusterAccess
from ringrift_cluster.fleet.errors import InvalidFleetInputError, OperationAbortedError
from ringrift_cluster.fleet.saved_inventory import OPTIONAL_RETRY_S, fetch_inventory_or_saved_copy
from ringrift_cluster.fleet.unfinished_creation import get_unfinished_marker_path
from ringrift_cluster.protocol.fleet import Fleet
from statemachine.errors import UNDECODABLE

#: How long a node is given to stop its jobs and exit.
SHUTDOWN_TIMEOUT_S = 120.0


@dataclass
class UninstallPlan:
    """The nodes that will be deleted, and everything that will remain."""

    is_cluster_running: bool
    #: A description of each config with its champion and games. Empty if the cluster does not respond.
    configs: list[str] = field(default_factory=list)
    targets: list[NamedMachine] = field(default_factory=list)
    #: The response to `inspect` of each target.
    installations: dict[str, Any] = field(default_factory=dict)
    #: Why each of the other nodes cannot be uninstalled, by name.
    remaining: dict[str, str] = field(default_factory=dict)
    #: Cloud machines, which are billed until someone terminates them.
    rented: list[str] = field(default_factory=list)
    #: The cloud machines that the cluster terminates before its nodes are deleted.
    returned: list[str] = field(default_factory=list)


def plan_fleet_uninstall(cluster: ClusterAccess, runner: MachineRunner) -> UninstallPlan:
    """Inspect all machines without changing them. Raises FleetError."""
    fleet, is_current = fetch_inventory_or_saved_copy(cluster)
    machines = _list_machines_with_nodes(fleet)
    if not machines:
        raise InvalidFleetInputError(
            "no machines are known, because the cluster does not respond or was not installed over SSH; name each "
            "machine, as in `ringrift-node fleet uninstall a=USER@ADDRESS --offline`."
        )
    runner.validate_forget_host_key_options(machines, fleet if is_current else None)
    machines = runner.confirm_unknown_host_keys(machines)
    plan = UninstallPlan(is_current)
    plan.rented = rented_machines.list_rented_machines(fleet)
    voter_entries = read_saved_voter_entries(cluster.saved_cluster)
    if is_current:
        plan.returned = [view.name for view in rented_machines.select_machines_to_return(cluster.client, fleet)]
        voter_entries = fetch_voter_entries(cluster.client)
        plan.configs = list(_describe_configs(cluster.client))
    # An interrupted `fleet create` leaves voters that the inventory lacks.
    known_nodes = {view.node_id or view.name for view in fleet.machines}
    node_names = [view.name for view in fleet.machines if view.node_id or view.votes] + fleet.unknown
    node_names += [member.id for member in map(parse_member, voter_entries) if member.id not in known_nodes]
    plan.remaining = {name: "it was not installed over SSH" for name in node_names if name not in plan.rented}

    recorded_folders = _read_recorded_folders(cluster.saved_cluster)
    installations = runner.broadcast_request(machines, "inspect")
    for target in machines:
        name, installation = target.name, installations.get(target.name)
        if installation is None:
            plan.remaining[name] = "its machine cannot be inspected"
            continue
        is_recorded = recorded_folders.get(name) == installation["folder"]
        # An interrupted deletion may have removed the CA certificate already.
        is_partly_deleted = is_recorded and installation["has_leftovers"] and not installation["authority"]
        if is_partly_deleted or _is_node_of_cluster(cluster, installation, voter_entries):
            plan.targets.append(target)
            plan.installations[name] = installation
            plan.remaining.pop(name, None)
        elif installation["installed"]:
            plan.remaining[name] = f"{installation['folder']} contains a node of another cluster"
        elif is_recorded or (installation["has_leftovers"] and not is_current):
            plan.remaining.pop(name, None)
        elif name in plan.remaining:
            plan.remaining[name] = f"`fleet` has installed no node in {installation['folder']}"
    return plan


def _list_machines_with_nodes(fleet: Fleet) -> list[NamedMachine]:
    """Unlike `list_managed_machines`, include a machine that has a node although it should not have one."""
    managed_names = {target.name for target in list_managed_machines(fleet)}
    return [
        NamedMachine(view.name, view.machine, view.version)
        for view in fleet.machines
        if view.name in managed_names or (view.node_id and view.machine.address and view.machine.rented is None)
    ]


def _describe_configs(client: Client) -> Iterator[str]:
    status = client.status()
    for view in client.configs().configs:
        totals = status.totals.get(view.config)
        champion = f"champion {digest[:12]}" if (digest := status.champions.get(view.config)) else "no champion"
        models = format_count(totals.generations if totals else 0, "model")
        games = format_count(totals.games if totals else 0, "game")
        yield f"{view.config}: {champion}, {models}, {games} played"


def _is_node_of_cluster(cluster: ClusterAccess, installation: Mapping[str, Any], voter_entries: Sequence[str]) -> bool:
    """With TLS only the CA counts, because a later cluster on the same machines has the same voter list."""
    if not installation["installed"]:
        return False
    if (ca := cluster.ca_certificate_path) is not None:
        return ca_bundle_contains_certificate(installation["authority"], ca.read_bytes())
    return not {*map(parse_member, voter_entries)}.isdisjoint(parse_configured_voters([installation]))


def _read_recorded_folders(cluster_files: SavedClusterDirectory | None) -> dict[str, str]:
    """Return the directory of each node that an earlier command has begun to uninstall."""
    if cluster_files is None:
        return {}
    try:
        return msgspec.json.decode(cluster_files.uninstall_progress_path.read_bytes(), type=dict[str, str])
    except (OSError, *UNDECODABLE):
        return {}


def describe_uninstall_plan(plan: UninstallPlan, *, purge: bool) -> Iterator[str]:
    """Say what will be lost and what will remain, and how to keep the run."""
    if plan.targets:
        names = ", ".join(target.name for target in plan.targets)
        yield f"This stops the cluster and its jobs, and deletes the services, programs and secrets of {names}."
        if purge:
            yield "--purge also deletes their data directories, with all configs, champions, ratings and games."
        else:
            yield (
                "The configs, champions, ratings and games stay in their data directories, but no command can read "
                "them without a cluster. --purge deletes them."
            )
        yield from (f"  {config}" for config in plan.configs)
        start = "" if plan.is_cluster_running else "`ringrift-node fleet start` and "
        yield (
            f"To keep the run, first run {start}`ringrift-node cluster backup FILE`. "
            "`ringrift-node cluster restore FILE` turns that backup into a local run."
        )
    if not plan.is_cluster_running:
        yield "The cluster does not respond, so its configs are unknown, and newer or rented machines may be missing."
    if plan.returned:
        yield (
            f"The rented machines {', '.join(plan.returned)} are terminated first, which takes over 5 minutes. Files "
            "that exist only there are copied to other nodes."
        )
    kept_names = [name for name in plan.rented if name not in plan.returned]
    yield from _describe_leftovers(plan.remaining, kept_names)
    if kept_names and plan.targets:
        yield (
            "The cluster terminates only machines that it has launched and that are no voters. For that, it must be "
            "running, and the setting autoscaling needs a provider and dry_run=false."
        )


def _describe_leftovers(remaining: Mapping[str, str], rented: Collection[str]) -> Iterator[str]:
    yield from (f"! {name} remains, because {reason}" for name, reason in remaining.items())
    if rented:
        yield f"! these cloud machines keep running, and are billed until you terminate them: {', '.join(rented)}"


def uninstall_fleet(cluster: ClusterAccess, runner: MachineRunner, plan: UninstallPlan, *, purge: bool) -> None:
    """Delete the planned nodes. Raises OperationAbortedError if any node or rented machine remains afterwards."""
    cluster_files = cluster.saved_cluster
    rented = plan.rented
    if plan.is_cluster_running:
        rented = rented_machines.return_rented_machines(cluster.client, runner, plan.rented)
    if cluster_files and plan.targets:
        folders = {name: installation["folder"] for name, installation in plan.installations.items()}
        record = msgspec.json.encode(_read_recorded_folders(cluster_files) | folders)
        write_files((cluster_files.uninstall_progress_path, record, 0o600))
    # The voters stop last, so that the followers can still report to them.
    voters = [target for target in plan.targets if plan.installations[target.name]["has_raft_log"]]
    followers = [target for target in plan.targets if target not in voters]
    remaining = dict(plan.remaining)
    for group in (followers, voters):
        stopping_names = _request_shutdowns(cluster, plan, group) if plan.is_cluster_running else []
        deleted_names = _stop_and_delete_nodes(runner, plan, group, stopping_names, purge=purge)
        remaining |= {target.name: "its deletion failed" for target in group if target.name not in deleted_names}
    if remaining or rented:
        for line in _describe_leftovers(remaining, rented):
            runner.reporter.report_notice(line)
        advice = "uninstall each remaining node with `ringrift-node fleet uninstall NAME=USER@ADDRESS --offline`."
        if cluster_files:
            advice = (
                "fix the errors above and run this command again. If you have removed the rest yourself, or it is "
                f"lost, rename {cluster_files.folder}, where the cluster stays saved."
            )
        raise OperationAbortedError(f"the cluster is not completely uninstalled; {advice}")
    if cluster_files:
        _forget_saved_cluster(runner, cluster_files)


def _request_shutdowns(cluster: ClusterAccess, plan: UninstallPlan, targets: Sequence[NamedMachine]) -> list[str]:
    """Ask nodes to exit together with their jobs, which a stop over SSH leaves running. Return those that agreed."""
    installations = {target.name: plan.installations[target.name] for target in targets}
    node_ids = {
        name: installation["node_id"] for name, installation in installations.items() if installation["running"]
    }
    stopping_names = []
    with cluster.connect(retry_s=OPTIONAL_RETRY_S) as client, suppress(ClientError):
        relay_id = client.raft_state().node_id
        for name in sorted(node_ids, key=lambda name: node_ids[name] == relay_id):
            with suppress(ClientError):
                client.shutdown(reason=REASON, stop_jobs=True, node_id=node_ids[name])
                stopping_names.append(name)
    return stopping_names


def _stop_and_delete_nodes(
    runner: MachineRunner,
    plan: UninstallPlan,
    targets: Sequence[NamedMachine],
    stopping_names: Collection[str],
    *,
    purge: bool,
) -> Collection[str]:
    """Return the names of the nodes that are gone."""

    async def stop_and_delete(name: str, shell: SshMachineConnection) -> None:
        deadline = time.monotonic() + SHUTDOWN_TIMEOUT_S
        # A signal would make a node that is stopping its jobs exit at once.
        while name in stopping_names and time.monotonic() < deadline:
            installation = await shell.send_request("inspect")
            if not installation["running"]:
                break
            await asyncio.sleep(POLL_INTERVAL_S)
        await shell.send_request("stop")
        response = await shell.send_request("uninstall", setting_names=list(Settings.model_fields), purge=purge)
        runner.report_machine_result(name, describe_deletion(plan.installations[name], response), **response)

    return runner.run_action(targets, stop_and_delete).keys()


def _forget_saved_cluster(runner: MachineRunner, cluster_files: SavedClusterDirectory) -> None:
    """Move the cluster's files into a subdirectory. Kept data, backups and other clusters may still need the CA."""
    folder = cluster_files.folder
    # A repeated command needs the addresses and the files after them, and `fleet create` refuses the files before.
    paths = (
        *(cluster_files.voter_list_path, cluster_files.restore_progress_path, folder / RECORD_FILE),
        *(get_unfinished_marker_path(cluster_files), cluster_files.upgrade_progress_path),
        cluster_files.api_addresses_path,
        *(cluster_files.inventory_path, cluster_files.uninstall_progress_path, cluster_files.last_api_address_path),
        *(cluster_files.operator_token_path, cluster_files.root_token_path, cluster_files.accepted_host_keys_path),
        *(cluster_files.certs_dir, cluster_files.browser_ca_cert_path),
    )
    try:
        archive = Path(tempfile.mkdtemp(prefix=f"uninstalled-{time.strftime('%Y%m%d')}-", dir=folder))
        for path in paths:
            with suppress(FileNotFoundError):
                path.rename(archive / path.name)
    except OSError as error:
        raise OperationAbortedError(
            f"all nodes are uninstalled, but the saved files cannot be moved ({error}); rename {folder}."
        ) from error
    text = f"the cluster is uninstalled, and commands no longer use it; its CA and tokens were moved to {archive}"
    runner.reporter.report_result({"forgotten": str(folder), "archive": str(archive)}, text)
