"""The `fleet` command group, and its commands for the machine inventory. Extensions add the others."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Annotated

import msgspec
from click.exceptions import Exit

from executors.text.plurals import format_count
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_REFUSED, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.styles import mark_verbatim, style_state
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.client import Client
from ringrift_cluster.fleet.saved_inventory import fetch_inventory, save_inventory
from ringrift_cluster.protocol.fleet import ChangedMachine, Fleet, MachineChange, MachineView
from statemachine.nodes.rentals import (
    STEM,
    matches_cluster_machine_name_format,
)
from statemachine.settings import Machine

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

    parsed = hosts_file.read_hosts_file(file)
    existing = {view.name: view for view in call.client.fleet().machines}
    changes = inventory.compute_import_changes(existing, parsed.machines, file.name)
    # If a host's entry cannot be parsed, keep its existing inventory record.
    changes = [entry for entry in changes if entry.change.name not in parsed.unreadable]
    refused = [] if dry_run else apply_inventory_changes(call.client, [entry.change for entry in changes])
    ignored = [IgnoredField(name, count, reason) for name, (count, reason) in parsed.ignored.items()]
    remarks = [*parsed.remarks, *parsed.unreadable.values()]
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


def _format_node_state(row: MachineView) -> str:
    state = "disconnected" if row.disconnected else row.state
    return style_state(state if row.node_id in ("", row.name) else f"{state} as {row.node_id}")


def _format_fleet_status(value: Fleet) -> Iterable[Printable]:
    yield Table.from_objects(
        value.machines,
        "machine=name node release status=machine.status +role gpu=machine.gpu +address=machine.address note",
        {
            "note": lambda row: mark_verbatim(row.machine.note),
            "node": _format_node_state,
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
    states = [row.state for row in value.machines if not row.disconnected]
    up = sum(state.startswith("up") for state in states)
    drained = states.count("up, drained")
    yield f"{up} of {format_count(len(value.machines), 'machine')} up" + (
        f", {drained} of them drained" if drained else ""
    )


def require_inventory_machine(client: Client, machine: str, *, unless_rented: bool = False) -> MachineView:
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


def remove_from_inventory(call: CliContext, machine: Annotated[str, Argument(help="The machine name.")]) -> None:
    """Remove a machine from the inventory. Its node is not affected; see `fleet uninstall`."""
    if refused := apply_inventory_changes(
        call.client, [MachineChange(machine, None, require_inventory_machine(call.client, machine).version)]
    ):
        raise fail(refused[0], EXIT_REFUSED)
    save_inventory(call.saved_cluster, call.client.fleet())
    call.emit({"removed": machine}, lambda _: [f"{machine} was removed from the inventory"])


DryRun = Annotated[bool, Option("--dry-run", help="Show the planned changes without making them.")]
