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
    call: CliContext, machine: Annotated[str, Argument(help="The machine name.")], reason: Reason = ""
) -> None:
    """Terminate a cloud machine through the autoscaler.

    The node is drained first. The machine is terminated after its jobs have finished and its files have been copied to
    other nodes. If the node is already dead, the files that exist only there are lost. This also works for machines
    that the autoscaler did not launch. The files of a machine that only the provider knows about cannot be copied.
    """
    from ringrift_cluster.fleet import inventory

    view = require_inventory_machine(call.client, machine, unless_rented=True)
    is_dead = bool(view.node_id) and call.client.peer(view.node_id).peer.status is PeerStatus.DEAD
    reason = reason or "an operator gave it back"
    updated = inventory.mark_for_termination(view.machine, reason, may_lose_files=is_dead)
    if refused := apply_inventory_changes(call.client, [MachineChange(machine, updated, view.version)]):
        raise fail(refused[0], EXIT_REFUSED)
    policy = decode_response(bytes(call.client.setting("autoscaling").value), Autoscaling)
    lines = [f"{machine} will be terminated {describe_when_machine_terminates(policy)}"]
    if is_dead:
        lines.append(f"! {view.node_id} is dead, so the files that exist only on that node will be lost")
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


COMMANDS: dict[str, Callable[..., None]] = {
    "fleet scaling": show_autoscaling_status,
    "fleet terminate": terminate_cloud_machine,
}
