"""The commands `fleet scaling` and `fleet terminate`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Annotated

import msgspec
from msgspec.structs import replace

from ringrift_cluster.cli.commands.fleet import apply_inventory_changes, require_inventory_machine
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_REFUSED, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Reason
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.client import Client
from ringrift_cluster.extensions.autoscaler.alerts import describe_unsuitable_machine_types
from ringrift_cluster.protocol.fleet import MachineChange, Recommendations
from ringrift_cluster.protocol.wire import decode_response
from statemachine.artifacts import last_copies
from statemachine.nodes.rentals import (
    reset_machine_type_record,
    suspended_machine_types,
)
from statemachine.schema.peers import PeerStatus
from statemachine.settings import Autoscaling, Rentals
from statemachine.settings import codec as settings_codec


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
    rentals = decode_response(bytes(setting.value), Rentals)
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


def terminate_cloud_machine(
    call: CliContext,
    machine: Annotated[str, Argument(help="The machine name.")],
    reason: Reason = "",
    force: Annotated[
        bool, Option("--force", help="If the node is dead, give up the files that exist only on that node.")
    ] = False,
) -> None:
    """Terminate a cloud machine through the autoscaler.

    The node is drained first. The machine is terminated after its jobs have finished and its files have been copied to
    other nodes. This also works for machines that the autoscaler did not launch. The files of a machine that only the
    provider knows about cannot be copied.
    """
    from ringrift_cluster.fleet import inventory

    view = require_inventory_machine(call.client, machine, unless_rented=True)
    _require_active_autoscaler(call.client, machine)
    if view.node_id and not force:
        _refuse_loss_of_last_copies(call.client, view.node_id)
    reason = reason or "an operator gave it back"
    updated = inventory.mark_for_termination(view.machine, reason, may_lose_files=force)
    if refused := apply_inventory_changes(call.client, [MachineChange(machine, updated, view.version)]):
        raise fail(refused[0], EXIT_REFUSED)
    lines = [f"{machine} will be terminated once it is drained"]
    if view.votes:
        node = view.node_id or machine
        lines.append(f"! {node} is a voter, and is kept until you run `ringrift-node cluster voters remove {node}`")
    call.emit({"ending": machine}, lambda _: lines)


def _require_active_autoscaler(client: Client, machine: str) -> None:
    """Exit if the autoscaler would not carry out a termination, so that the machine would still be billed."""
    policy = decode_response(bytes(client.setting("autoscaling").value), Autoscaling)
    requirements = {"a provider": bool(policy.provider), "dry_run=false": not policy.dry_run}
    if missing := [requirement for requirement, is_met in requirements.items() if not is_met]:
        raise fail(
            f"cannot terminate {machine}, because the setting autoscaling needs {' and '.join(missing)}; change the "
            "setting, or terminate the machine at its provider.",
            EXIT_REFUSED,
        )


def _refuse_loss_of_last_copies(client: Client, node_id: str) -> None:
    """Exit if a node is dead and has files that exist nowhere else. Such a node may only be cut off for a while."""
    view = client.peer(node_id)
    if view.peer.status is PeerStatus.DEAD and view.last_copies and view.last_copies.count:
        files = last_copies.describe_last_copies(view.last_copies, last_copies.MAX_LISTED)
        raise fail(
            f"{node_id} is dead and has the last copy of {files}; start the node so that the files can be copied, or "
            "pass --force to give them up.",
            EXIT_REFUSED,
        )


COMMANDS: dict[str, Callable[..., None]] = {
    "fleet scaling": show_autoscaling_status,
    "fleet terminate": terminate_cloud_machine,
}
