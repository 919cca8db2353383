"""Chooses the machines of a restore, and checks that no part of the old cluster is in the way."""

from __future__ import annotations

import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from msgspec.structs import replace

from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.config.members import DEFAULT_PORT, Member, format_host_port, parse_member
from ringrift_cluster.extensions.ssh_client.login import resolve_host_name
from ringrift_cluster.extensions.ssh_fleet.founding import build_initial_voter_list
from ringrift_cluster.extensions.ssh_fleet.machines import (
    NamedMachine,
    list_managed_machines,
    resolve_machine_arguments,
)
from ringrift_cluster.extensions.ssh_fleet.maintenance import find_responding_voters
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.ssh import build_ssh_target
from ringrift_cluster.extensions.ssh_fleet.workflows.certificates import ca_bundle_contains_certificate
from ringrift_cluster.extensions.ssh_fleet.workflows.restore_progress import (
    RestoreProgress,
    identify_backup,
    read_restore_progress,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.voter_lists import (
    format_member_entry,
    parse_configured_voters,
    read_saved_voter_entries,
    split_voter_entries,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.voters import choose_voter_ports
from ringrift_cluster.fleet import inventory
from ringrift_cluster.fleet.errors import InvalidFleetInputError, OperationAbortedError
from ringrift_cluster.fleet.saved_inventory import read_saved_inventory
from ringrift_cluster.protocol.fleet import Fleet, MachineView
from statemachine.snapshot_format import SnapshotHeader
from statemachine.state import State


@dataclass(frozen=True)
class RestorePlan:
    """The machines of a restore, after all checks have passed."""

    #: The new voters and their addresses. The backup is restored on the first.
    voters: list[tuple[NamedMachine, Member]]
    #: The other reachable machines that have a node of this cluster.
    followers: list[NamedMachine]
    #: The response to `inspect` of each reachable machine.
    installations: Mapping[str, Any]
    #: Machines that are unreachable or have no node of this cluster.
    absent: list[str]
    #: The old and new voters that have a root token. A follower's claim to have one must not give it access to the
    #: token, or let it choose the token.
    root_token_holders: list[NamedMachine]
    progress: RestoreProgress
    #: Whether an earlier run of the command has restored the backup on the first voter.
    is_restored: bool


def plan_restore(
    runner: MachineRunner,
    cluster_files: SavedClusterDirectory,
    header: SnapshotHeader,
    state: State,
    hosts: Sequence[str],
    voter_addresses: str,
    settings: Mapping[str, Any],
    *,
    replace_logs: bool,
    start_over: bool = False,
) -> RestorePlan:
    """Plan a restore, or the rest of an unfinished restore, without changing a machine. Raises FleetError.

    `header` and `state` are those of the backup. `hosts` are the machine arguments of the new voters, and
    `voter_addresses` is the value of `--cluster`.
    """
    backup_id = identify_backup(header)
    earlier = read_restore_progress(cluster_files, backup_id)
    fleet, old_voters, default_voters = _list_known_machines(cluster_files, state, earlier)
    new_voters = resolve_machine_arguments(hosts or default_voters, fleet)
    members = _choose_voter_addresses(runner, new_voters, fleet, old_voters, voter_addresses, settings)
    new_names = [target.name for target in new_voters]
    other_machines = [other for other in list_managed_machines(fleet) if other.name not in new_names]
    runner.validate_forget_host_key_options([*new_voters, *other_machines], None)
    all_machines = runner.confirm_unknown_host_keys([*new_voters, *other_machines])
    new_voters = all_machines[: len(new_voters)]
    installations = runner.broadcast_request(all_machines, "inspect")

    has_new_ca = not cluster_files.ca_cert_path.exists() or (earlier is not None and earlier.has_new_ca)
    ca = b"" if has_new_ca else cluster_files.ca_cert_path.read_bytes()
    known_voters = {*old_voters, *members.values()}
    usable_names = {
        name for name in installations if not _belongs_to_other_cluster(installations[name], ca, known_voters)
    }
    usable = [target for target in all_machines if target.name in usable_names]
    first_voter = members[new_names[0]]
    continued = None if start_over else _find_restore_to_continue(earlier, first_voter, installations)
    cleared_names = {first_voter.id, *continued.cleared_names} if continued else set()
    uncleared = [target for target in usable if target.name not in cleared_names]
    names_with_logs = [target.name for target in uncleared if installations[target.name]["has_raft_log"]]
    if continued and continued.may_have_new_writes:
        _require_usable_voter_machines(new_names, usable_names, installations)
        _reject_voters_with_unknown_logs([name for name in new_names if name in names_with_logs])
        usable = [target for target in usable if target.name not in names_with_logs]
        cleared = {*continued.cleared_names, *(target.name for target in usable)}
        progress = replace(continued, cleared_names=sorted(cleared))
    else:
        restored_voter = first_voter if continued else None
        _require_old_cluster_down(runner, cluster_files, old_voters, uncleared, installations, restored_voter)
        _require_usable_voter_machines(new_names, usable_names, installations)
        if names_with_logs and not replace_logs:
            raise OperationAbortedError(
                f"a Raft log exists on {', '.join(names_with_logs)} and may be newer than the backup; try "
                "`ringrift-node fleet start` or `ringrift-node cluster raft recover` first, or pass --replace-logs to "
                "move it aside. Nothing was changed."
            )
        progress = RestoreProgress(
            restore_id=continued.restore_id if continued else uuid.uuid4().hex,
            backup=backup_id,
            voters=[],
            old_voters=list(map(format_member_entry, old_voters)),
            machines={},
            unchecked_voters=_list_unchecked_voters(old_voters, default_voters, members, installations),
            has_new_ca=has_new_ca,
        )

    followers = [target for target in usable if installations[target.name]["installed"] and target not in new_voters]
    present_names = {*new_names, *(target.name for target in followers)}
    voter_names = {*new_names, *(voter.id for voter in old_voters)}
    return RestorePlan(
        voters=[(target, members[target.name]) for target in new_voters],
        followers=followers,
        installations=installations,
        absent=[target.name for target in all_machines if target.name not in present_names],
        root_token_holders=[
            target for target in usable if target.name in voter_names and installations[target.name]["has_root_token"]
        ],
        progress=replace(
            progress,
            voters=[format_member_entry(members[name]) for name in new_names],
            machines={target.name: target.machine for target in all_machines},
        ),
        is_restored=continued is not None,
    )


def _list_known_machines(
    cluster_files: SavedClusterDirectory, state: State, earlier: RestoreProgress | None
) -> tuple[Fleet, list[Member], list[str]]:
    """Return the machines, every known voter address from oldest to newest, and the names of the latest voters."""
    saved_fleet = read_saved_inventory(cluster_files)
    # The saved inventory also has the machines that were added or moved after the backup.
    views = {view.name: view for view in (*inventory.build_fleet_view(state).machines, *saved_fleet.machines)}
    entries = [
        *inventory.format_voter_entries(state.voters),
        *read_saved_voter_entries(cluster_files),
    ]
    voter_names = [view.name for view in saved_fleet.machines if view.votes]
    if earlier is not None and earlier.may_have_new_writes:
        # The operator's files now describe the restored cluster, which does not have all of its nodes yet.
        entries += [*earlier.old_voters, *earlier.voters]
        voter_names = [parse_member(entry).id for entry in earlier.voters]
        for name, machine in earlier.machines.items():
            view = views.get(name) or MachineView(name, machine, 0, "", "", "", False)
            views[name] = replace(view, machine=machine)
    voter_names = voter_names or [voter.node for voter in state.voters.voters]
    return Fleet(list(views.values()), []), list(map(parse_member, entries)), voter_names


def _find_restore_to_continue(
    earlier: RestoreProgress | None, first_voter: Member, installations: Mapping[str, Any]
) -> RestoreProgress | None:
    """Return the earlier restore if it has restored the backup. Abort if this command cannot continue that restore."""
    if earlier is None:
        return None
    installation = installations.get(first_voter.id)
    has_restored_log = installation is not None and installation["restore_id"] == earlier.restore_id
    if not (has_restored_log or earlier.may_have_new_writes):
        return None
    restored_voter = parse_member(earlier.voters[0])
    if first_voter != restored_voter:
        problem = f"name {restored_voter.id} first, with its address {restored_voter.address}, to continue that restore"
    elif installation is None:
        problem = f"the login to {restored_voter.id} failed, so fix the error above to continue that restore"
    elif not has_restored_log:
        problem = (
            f"{restored_voter.id} no longer has the restored Raft log, so run "
            f"`ringrift-node fleet replace-voter {restored_voter.id}` if the other voters have a quorum"
        )
    else:
        return earlier
    raise OperationAbortedError(
        f"this backup has already been restored on {restored_voter.id}, and that cluster may have accepted writes; "
        f"{problem}. To discard that cluster, pass --start-over. Nothing was changed."
    )


def _reject_voters_with_unknown_logs(names: Sequence[str]) -> None:
    """Abort for machines whose log may belong to either cluster, because the first run of the restore skipped them."""
    if names:
        raise OperationAbortedError(
            f"{names[0]} has a Raft log that this restore did not create; add it with "
            f"`ringrift-node fleet add-voter {names[0]}`, or name another machine. Nothing was changed."
        )


def _list_unchecked_voters(
    old_voters: Sequence[Member],
    latest_voter_names: Sequence[str],
    members: Mapping[str, Member],
    installations: Mapping[str, Any],
) -> list[str]:
    """Return the old voters whose machines were not inspected, and which may therefore still have their Raft logs."""
    names = set()
    for voter in old_voters:
        has_moved = voter.id in members and members[voter.id].host != voter.host
        if voter.id in latest_voter_names and (voter.id not in installations or has_moved):
            names.add(voter.id)
    return sorted(names)


def _belongs_to_other_cluster(installation: Mapping[str, Any], ca: bytes, known_voters: set[Member]) -> bool:
    """Check whether a node belongs to another cluster. Without the CA, the voter list has to identify it."""
    if not installation["installed"]:
        return False
    if ca:
        return not ca_bundle_contains_certificate(installation["authority"], ca)
    return known_voters.isdisjoint(parse_configured_voters([installation]))


def _require_usable_voter_machines(
    names: Sequence[str], usable_names: set[str], installations: Mapping[str, Any]
) -> None:
    """Abort if the machine of a new voter is unreachable or has a node of another cluster."""
    for name in names:
        if name not in installations:
            raise OperationAbortedError(
                f"cannot log in to {name}; fix the error above, or name other machines as the voters, as in "
                "`ringrift-node fleet restore FILE NAME=USER@ADDRESS`. Nothing was changed."
            )
        if name not in usable_names:
            raise OperationAbortedError(
                f"{installations[name]['folder']} on {name} contains a node of another cluster; choose another machine"
                " or --dir. Nothing was changed."
            )


def _choose_voter_addresses(
    runner: MachineRunner,
    targets: Sequence[NamedMachine],
    fleet: Fleet,
    old_voters: Sequence[Member],
    voter_addresses: str,
    settings: Mapping[str, Any],
) -> dict[str, Member]:
    """Choose the addresses of the new voters. A voter on its old machine keeps its address."""
    old_voters_by_name = {voter.id: voter for voter in old_voters}
    old_machines = {view.name: view.machine for view in fleet.machines}
    default_entries = []
    try:
        for target in targets:
            old_voter = old_voters_by_name.get(target.name)
            old_machine = old_machines.get(target.name)
            if old_voter and old_machine and target.has_same_ssh_address(old_machine):
                host = old_voter.host
            else:
                host = resolve_host_name(build_ssh_target(target.machine, runner.access))
            port, raft_port = choose_voter_ports(settings, old_voter or old_voters[-1])
            default_entries.append(format_member_entry(Member(target.name, host, port, raft_port)))
        entries = split_voter_entries(voter_addresses) or tuple(default_entries)
        voters = build_initial_voter_list({target.name: "" for target in targets}, entries, {})
    except ValueError as error:
        raise InvalidFleetInputError.from_error(error) from error
    return {member.id: member for member in map(parse_member, voters)}


def _require_old_cluster_down(
    runner: MachineRunner,
    cluster_files: SavedClusterDirectory,
    old_voters: Sequence[Member],
    machines: Sequence[NamedMachine],
    installations: Mapping[str, Any],
    restored_voter: Member | None,
) -> None:
    """Abort if an old voter runs, or responds to this machine or to any machine of the cluster."""
    installed = [target for target in machines if installations[target.name]["installed"]]
    reports = {target.name: installations[target.name] for target in installed}
    voters = [*parse_configured_voters(reports.values()), *old_voters]
    names_by_address = {(voter.host, voter.port): voter.id for voter in voters}
    for url in map(urlsplit, filter(None, cluster_files.read_api_addresses().split(","))):
        names_by_address.setdefault((url.hostname or "", url.port or DEFAULT_PORT), "a voter")
    if restored_voter is not None:
        names_by_address.pop((restored_voter.host, restored_voter.port), None)
    running = [name for name, report in reports.items() if report["running"] and report["has_raft_log"]]
    if not running:
        responding = _probe_voter_addresses(runner, installed, list(names_by_address))
        running = [f"{names_by_address[address]} at {format_host_port(*address)}" for address in responding]
    if running:
        raise OperationAbortedError(
            f"old voters are still running: {', '.join(running)}. A restore would create a second cluster. Stop them "
            "with `ringrift-node fleet stop NAME`, or keep the cluster and use `ringrift-node fleet replace-voter`. "
            "Nothing was changed."
        )


def _probe_voter_addresses(
    runner: MachineRunner, machines: Sequence[NamedMachine], addresses: list[tuple[str, int]]
) -> list[tuple[str, int]]:
    """Return the addresses at which a voter responds to this machine or, if none does, to one of `machines`."""
    responding = find_responding_voters(addresses)
    if not responding:
        for response in runner.broadcast_request(machines, "probe", addresses=addresses).values():
            responding += [(host, port) for host, port in response["responding"]]
    return list(dict.fromkeys(responding))
