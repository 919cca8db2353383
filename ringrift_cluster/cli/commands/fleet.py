"""Commands for the machines of the fleet."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import msgspec
from click.exceptions import Exit
from msgspec.structs import replace

from executors.text import files as text_files
from executors.text.plurals import format_count
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import (
    EXIT_NOT_FOUND,
    EXIT_REFUSED,
    EXIT_USAGE,
    CliContext,
    Json,
    Reason,
    describe_read_error,
    fail,
)
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.styles import mark_verbatim, style_state
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.client import Client
from ringrift_cluster.extensions.autoscaler.alerts import describe_unsuitable_machine_types
from ringrift_cluster.extensions.ssh_fleet.commands import maintenance_commands
from ringrift_cluster.extensions.ssh_fleet.commands.options import (
    Extra,
    FirstRelease,
    Names,
    Parallel,
    SettingFiles,
    SshOptions,
)
from ringrift_cluster.fleet.saved_inventory import fetch_inventory, save_inventory
from ringrift_cluster.protocol.fleet import ChangedMachine, Fleet, MachineChange, MachineView, Recommendations
from statemachine.feature_levels import MACHINE_DETAILS, MACHINE_INVENTORY, TERMINATION_CONSENT
from statemachine.nodes.rentals import (
    STEM,
    matches_cluster_machine_name_format,
    reset_machine_type_record,
    suspended_machine_types,
)
from statemachine.schema.peers import PeerStatus
from statemachine.settings import Autoscaling, Machine, Rentals
from statemachine.settings import codec as settings_codec

app = Group(help="Create a cluster over SSH; add and update machines.")


class IgnoredField(msgspec.Struct, frozen=True):
    """A hosts file field that the import ignores."""

    field: str
    hosts: int
    reason: str


class ImportResult(msgspec.Struct, frozen=True):
    """The contents of an imported hosts file, and the resulting changes."""

    hosts: int
    understood: dict[str, int]
    ignored: list[IgnoredField]
    remarks: list[str]
    changes: list[ChangedMachine]
    #: An error message for each change that the cluster rejected.
    refused: list[str]
    dry_run: bool


@app.command("import")
def import_hosts_file(
    call: CliContext,
    file: Annotated[Path, Argument(help="A hosts file, such as distributed_hosts.yaml.")],
    dry_run: DryRun = False,
) -> None:
    """Import machines from a hosts file into the inventory. Importing again applies only the differences."""
    from ringrift_cluster.fleet import hosts_file, inventory

    try:
        parsed = hosts_file.parse_hosts_file(file.expanduser().read_bytes(), file.name)
    except (OSError, text_files.InvalidTextError, hosts_file.InvalidHostsFile) as error:
        raise fail(f"{file} cannot be imported: {describe_read_error(error)}", EXIT_USAGE) from error
    existing = {view.name: view for view in call.client.fleet().machines}
    level = max(call.client.feature_level().level, MACHINE_INVENTORY)
    machines = {
        name: inventory.drop_fields_above_feature_level(machine, level) for name, machine in parsed.machines.items()
    }
    changes = inventory.compute_import_changes(existing, machines, file.name)
    # If a host's entry cannot be parsed, keep its existing inventory record.
    changes = [entry for entry in changes if entry.change.name not in parsed.unreadable]
    refused = [] if dry_run else apply_inventory_changes(call.client, [entry.change for entry in changes])
    ignored = [IgnoredField(name, count, reason) for name, (count, reason) in parsed.ignored.items()]
    remarks = [*parsed.remarks, *parsed.unreadable.values()]
    if machines != parsed.machines:
        unsupported = (
            "prices or jump hosts" if level < MACHINE_DETAILS else "fractions of a cent, so prices were rounded up"
        )
        advice = f"import the file again at level {max(level + 1, MACHINE_DETAILS)}"
        remarks.append(f"feature level {level} does not support {unsupported}; {advice}")
    save_inventory(call.saved_cluster, call.client.fleet())
    call.emit(
        ImportResult(len(parsed.machines), parsed.understood, ignored, remarks, changes, refused, dry_run),
        _format_import_result,
    )
    if refused or parsed.unreadable:
        raise Exit(EXIT_REFUSED)


def apply_inventory_changes(client: Client, changes: list[MachineChange]) -> list[str]:
    """Apply inventory changes, and return an error message for each rejected change."""
    results = client.change_machines(changes, by="cli") if changes else []
    return [f"{request.name}: {result.detail}" for request, result in zip(changes, results, strict=True) if result.code]


def _format_changed_fields(row: ChangedMachine) -> str:
    return "; ".join(f"{name}: {old or '-'} -> {new or '-'}" for name, (old, new) in row.fields.items())


def _format_import_result(value: ImportResult) -> Iterable[Printable]:
    yield format_count(value.hosts, "host")
    yield Table(
        ["field", "hosts", "result"],
        [
            *([name, count, "understood"] for name, count in value.understood.items()),
            *([ignored.field, ignored.hosts, f"ignored: {ignored.reason}"] for ignored in value.ignored),
        ],
    )
    yield from value.remarks
    if value.changes:
        yield ""
        yield Table.from_objects(
            value.changes, "machine=change.name change=kind what", {"what": _format_changed_fields}
        )
    yield from (f"! {message}" for message in value.refused)
    applied = len(value.changes) - len(value.refused)
    yield f"{format_count(applied, 'machine')} {'would be changed' if value.dry_run else 'changed in the inventory'}"


@app.command("list")
def list_machines(call: CliContext) -> None:
    """List machines and the status of their nodes. Also lists nodes that have no machine in the inventory."""
    call.emit(fetch_inventory(call, call.client), _format_fleet_status)


def _format_fleet_status(value: Fleet) -> Iterable[Printable]:
    yield Table.from_objects(
        value.machines,
        "machine=name node release status=machine.status +role gpu=machine.gpu +address=machine.address note",
        {
            "note": lambda row: mark_verbatim(row.machine.note),
            "node": lambda row: style_state(
                row.state if row.node_id in ("", row.name) else f"{row.state} as {row.node_id}"
            ),
            "role": lambda row: "voter" if row.votes else row.machine.role,
        },
        empty="no machines are in the inventory",
    )
    if machines := value.unknown_machines:
        yield (
            f"{format_count(len(machines), 'billed cloud machine')} missing from the inventory: {', '.join(machines)}; "
            f"if no other cluster uses {machines[0]}, run `ringrift-node fleet terminate {machines[0]}`"
        )
    if value.unknown:
        yield (
            f"{format_count(len(value.unknown), 'node')} without a machine in the inventory: {', '.join(value.unknown)}"
        )
    if missing := [row.name for row in value.machines if row.state == "no node"]:
        yield f"to install a missing node, run `ringrift-node fleet install {missing[0]}`"
    up = sum(row.state.startswith("up") for row in value.machines)
    drained = sum(row.state == "up, drained" for row in value.machines)
    yield f"{up} of {format_count(len(value.machines), 'machine')} up" + (
        f", {drained} of them drained" if drained else ""
    )


@app.command("create")
def create_cluster(
    ssh: SshOptions,
    hosts: Annotated[
        list[str],
        Argument(help="SSH targets of the voters, as [NAME=][USER@]ADDRESS[:PORT]. Use 3 or 5, or 1 for a trial."),
    ],
    hosts_path: Annotated[
        Path | None, Option("--hosts", help="Hosts file in which to look up voters that are given only by name.")
    ] = None,
    cluster: Annotated[
        str,
        Option(
            help="Addresses that the voters use to reach each other, as NAME=ADDRESS:PORT,... Set this if they differ"
            " from the SSH addresses."
        ),
    ] = "",
    set_: Annotated[list[str] | None, Option("--set", help="Node setting for every voter, as NAME=VALUE.")] = None,
    extra: Extra = "",
    as_json: Json = False,
) -> None:
    """Create a new cluster over SSH.

    Installs the voters with their certificates, tokens and services. The command is safe to repeat: it performs only
    the missing steps and never replaces an existing cluster.
    """
    from ringrift_cluster.extensions.ssh_fleet.commands.create import run_create_command

    runner = ssh.build_runner(as_json=as_json)
    run_create_command(
        runner, hosts, hosts_path=hosts_path, voter_addresses=cluster, settings=set_ or [], extra=extra, as_json=as_json
    )


@app.command("install")
def install_nodes_over_ssh(
    ssh: SshOptions,
    call: CliContext,
    hosts: Annotated[
        list[str], Argument(help="Machine names from the inventory, or SSH targets as [NAME=][USER@]ADDRESS[:PORT].")
    ],
    to: FirstRelease = "",
    extra: Extra = "",
    cluster: Annotated[
        str, Option(help="Voters of a cluster that is not running yet. Default: the current voters.")
    ] = "",
    set_: Annotated[list[str] | None, Option("--set", help="Node setting, as NAME=VALUE.")] = None,
    file: SettingFiles = None,
    max_parallel: Parallel = 10,
) -> None:
    """Install and start nodes over SSH. Waits until the nodes are ready. The command is safe to repeat.

    An installed node keeps its release unless --to is given, and gets a new token if the cluster rejects its token.
    Voters restart one at a time, the leader last, and only while the other voters have a quorum.

    The exit code is 0 if all nodes are ready, and 1 otherwise.
    """
    from ringrift_cluster.extensions.ssh_fleet.commands.install import run_install_command

    runner = ssh.build_runner(as_json=call.as_json, max_parallel=max_parallel)
    run_install_command(
        call, runner, hosts, to=to, extra=extra, voter_addresses=cluster, settings=set_ or [], files=file or []
    )


@app.command("update")
def deploy_release(
    ssh: SshOptions,
    call: CliContext,
    to: Annotated[str, Option(help="Wheel file or Git commit to install. Default: the code of this CLI.")] = "",
    restart: Annotated[
        bool, Option("--restart", help="Restart nodes now. Otherwise, the release takes effect at their next restart.")
    ] = False,
    dry_run: DryRun = False,
    max_parallel: Parallel = 10,
    only: Names = None,
    skip: Names = None,
    file: SettingFiles = None,
    ready_s: Annotated[float, Option(help="Seconds to wait for each node to become ready.", min=1)] = 120.0,
) -> None:
    """Deploy a release to all nodes. Followers are updated in parallel, then voters one at a time. Jobs keep running.

    If the release fails on a node, that node rolls back to its previous release. The exit code is 0 if every machine
    that was not skipped has the release, and 1 otherwise.
    """
    from ringrift_cluster.extensions.ssh_fleet.commands.update import run_update_command

    run_update_command(
        call,
        ssh.build_runner(as_json=call.as_json, max_parallel=max_parallel),
        to=to,
        restart=restart,
        dry_run=dry_run,
        only=only or [],
        skip=skip or [],
        files=file or [],
        ready_s=ready_s,
    )


for _name, _function in maintenance_commands.COMMANDS.items():
    app.command(_name)(_function)


@app.command("scaling")
def show_autoscaling_status(
    call: CliContext,
    retry: Annotated[
        str,
        Option(
            help="Allow a machine type again after its nodes failed to join, were too small or did not run its work."
        ),
    ] = "",
) -> None:
    """Show the autoscaler's current decision and its reason."""
    if retry:
        _clear_machine_type_failures(call.client, retry)
    call.emit(call.client.scaling(), _format_autoscaling_status)


def _clear_machine_type_failures(client: Client, machine_type: str) -> None:
    """Discard the evidence against a machine type. Exit with an error if there is none."""
    setting = client.setting("rentals")
    rentals = msgspec.json.decode(bytes(setting.value), type=Rentals)
    judged_types = {name for name, record in rentals.types.items() if record.reports or record.failures}
    suspended_types = {*suspended_machine_types(rentals), *describe_unsuitable_machine_types(rentals)}
    if machine_type not in suspended_types | judged_types:
        suspended = ", ".join(sorted(suspended_types)) or "none"
        raise fail(f"machine type {machine_type!r} is not suspended; suspended types: {suspended}", EXIT_NOT_FOUND)
    failures = {name: count for name, count in rentals.failures.items() if name != machine_type}
    types = dict(rentals.types)
    if machine_type in types:
        types[machine_type] = reset_machine_type_record(types[machine_type])
    value = msgspec.Raw(settings_codec.encode(replace(rentals, failures=failures, types=types)).encode())
    client.change_setting("rentals", value, expected_version=setting.version, by="cli")


def _format_autoscaling_status(value: Recommendations) -> Iterable[Printable]:
    yield f"schedulable nodes: {value.nodes}, machines starting: {value.coming}, pending items: {value.waiting}"
    if value.cents_in_30_days:
        yield (
            f"cloud machines cost {value.cents_an_hour} cents per hour, {value.cents_in_24_hours} in the last 24 hours "
            f"and {value.cents_in_30_days} in the last 30 days"
        )
    yield value.does or value.because


@app.command("terminate")
def terminate_cloud_machine(
    call: CliContext, machine: Annotated[str, Argument(help="The machine name.")], reason: Reason = ""
) -> None:
    """Terminate a cloud machine through the autoscaler.

    The node is drained first. The machine is terminated after its jobs have finished and its files have been copied to
    other nodes. If the node is already dead, the files that exist only there are lost. This also works for machines
    that the autoscaler did not launch. The files of a machine that only the provider knows about cannot be copied.
    """
    from ringrift_cluster.fleet import inventory

    view = _require_inventory_machine(call.client, machine, unless_rented=True)
    is_dead = bool(view.node_id) and call.client.peer(view.node_id).peer.status is PeerStatus.DEAD
    level = call.client.feature_level().level
    reason = reason or "an operator gave it back"
    updated = inventory.mark_for_termination(view.machine, reason, may_lose_files=is_dead, level=level)
    if refused := apply_inventory_changes(call.client, [MachineChange(machine, updated, view.version)]):
        raise fail(refused[0], EXIT_REFUSED)
    policy = msgspec.json.decode(bytes(call.client.setting("autoscaling").value), type=Autoscaling)
    lines = [f"{machine} will be terminated {describe_when_machine_terminates(policy)}"]
    if is_dead and level >= TERMINATION_CONSENT:
        lines.append(f"! {view.node_id} is dead, so the files that exist only on that node will be lost")
    elif is_dead:
        lines.append(
            f"! {view.node_id} is dead; if the node has the last copy of a file, the machine is kept until you run "
            f"`ringrift-node nodes retire {view.node_id}`"
        )
    if view.votes:
        node = view.node_id or machine
        lines.append(f"! {node} is a voter, and is kept until you run `ringrift-node cluster voters remove {node}`")
    call.emit({"ending": machine}, lambda _: lines)


def describe_when_machine_terminates(policy: Autoscaling) -> str:
    """Describe what must happen before the autoscaler terminates a machine."""
    requirements = {
        "enabled=true": policy.enabled,
        "a provider": bool(policy.provider),
        "dry_run=false": not policy.dry_run,
    }
    missing = [requirement for requirement, is_met in requirements.items() if not is_met]
    return f"once the autoscaling setting has {' and '.join(missing)}" if missing else "once it is drained"


def _require_inventory_machine(client: Client, machine: str, *, unless_rented: bool = False) -> MachineView:
    """Look up a machine in the inventory, and exit with an error if it is unknown.

    With `unless_rented`, also accept a name that the autoscaler of this cluster may have generated, under its
    current ID or an earlier one.
    """
    fleet = client.fleet()
    for view in fleet.machines:
        if view.name == machine:
            return view
    if unless_rented and machine.startswith(STEM):
        if machine in fleet.unknown_machines or matches_cluster_machine_name_format(
            machine, client.status().cluster_id
        ):
            return MachineView(machine, Machine(), 0, "", "", "", False)
        raise fail(
            f"the name {machine} belongs to another cluster; terminate the machine there or at the provider",
            EXIT_REFUSED,
        )
    raise fail(f"unknown machine {machine!r}; see `ringrift-node fleet list`.", EXIT_NOT_FOUND)


@app.command("remove")
def remove_from_inventory(call: CliContext, machine: Annotated[str, Argument(help="The machine name.")]) -> None:
    """Remove a machine from the inventory. Its node is not affected; see `fleet uninstall`."""
    if refused := apply_inventory_changes(
        call.client, [MachineChange(machine, None, _require_inventory_machine(call.client, machine).version)]
    ):
        raise fail(refused[0], EXIT_REFUSED)
    save_inventory(call.saved_cluster, call.client.fleet())
    call.emit({"removed": machine}, lambda _: [f"{machine} was removed from the inventory"])


DryRun = Annotated[bool, Option("--dry-run", help="Show the planned changes without making them.")]
