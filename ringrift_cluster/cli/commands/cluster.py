"""Cluster-wide commands: leadership, pausing and the feature level."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from click.exceptions import Exit

from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_UNAVAILABLE
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.format import format_duration
from ringrift_cluster.cli.render.output import print_warnings
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.protocol.relay import RelayStatus
from ringrift_cluster.protocol.voters import FeatureLevel, Leader, Transferred


def show_or_transfer_leadership(
    call: CliContext,
    transfer: Annotated[bool, Option("--transfer", help="Transfer leadership to another voter.")] = False,
    to: Annotated[str | None, Option("--to", help="The voter to transfer leadership to.")] = None,
) -> None:
    """Show the Raft leader, or transfer leadership.

    With --transfer, the most up-to-date voter becomes the leader, unless --to specifies a voter. The exit code is 3 if
    there is no leader.
    """
    if transfer or to:
        call.emit(call.client.transfer_leadership(to), _format_leadership_transfer)
    else:
        current = call.client.leader()
        call.emit(current, _format_current_leader)
        if current.leader_id is None:
            raise Exit(EXIT_UNAVAILABLE)


def _format_leadership_transfer(value: Transferred) -> Iterable[Printable]:
    yield f"{value.leader_id} is now the leader"


def _format_current_leader(value: Leader) -> Iterable[Printable]:
    if value.leader_id is None:
        yield f"{value.node_id} knows of no leader in term {value.term}; see `ringrift-node cluster voters list`"
    else:
        yield f"{value.leader_id} is the leader in term {value.term}, at {value.address or '?'}"


def list_reverse_tunnels(call: CliContext) -> None:
    """List the reverse tunnels from followers to voters."""
    call.emit(call.client.channels(), _format_relay_channels)


def _format_relay_channels(value: RelayStatus) -> Iterable[Printable]:
    yield Table.from_objects(
        value.channels,
        "node=node_id voter open_for asked answering",
        {"open_for": lambda row: format_duration(row.open_for_s * 1000)},
        empty="no follower has a reverse tunnel to a voter",
    )
    if value.not_asked:
        yield f"! unreachable voters were not queried: {', '.join(value.not_asked)}"


def show_or_raise_feature_level(
    call: CliContext,
    level: Annotated[
        int | None, Argument(help="The new level. Omit it to show the current level.", min=1, max=1000)
    ] = None,
) -> None:
    """Show or raise the feature level.

    The level rises by itself some minutes after every node has been upgraded, unless `controller/upgrade` is disabled.
    With LEVEL, it rises at once. The level cannot be lowered.
    """
    if level is None:
        call.emit(call.client.feature_level(), _format_feature_level_status)
    else:
        outcome = call.client.raise_feature_level(level)
        call.confirm_write(outcome, f"the cluster is at feature level {outcome.result}")
        if outcome.result > level:
            print_warnings(f"level {level} was already reached, and a feature level cannot be lowered")


def _format_feature_level_status(value: FeatureLevel) -> Iterable[Printable]:
    """Describe the current feature level and the nodes that are not ready for the next level."""
    yield f"the cluster is at feature level {value.level}"
    if value.is_held:
        yield "the level does not rise by itself, because controller/upgrade is disabled"
    next_level = value.level + 1
    if value.supported < next_level:
        yield f"the queried node's release supports feature levels up to {value.supported}"
    elif not value.not_ready:
        if not value.is_held:
            yield f"the level rises to {next_level} by itself{', but waits for these nodes:' if value.delays else ''}"
            yield from (f"  {name} {reason}" for name, reason in sorted(value.delays.items()))
        yield f"to raise the level now: ringrift-node cluster feature-level {next_level}"
    else:
        yield f"these nodes do not support level {next_level}; upgrade or retire them first:"
        yield Table.from_objects(
            value.not_ready, "node=node_id status release supports", {"release": lambda row: row.release or "unknown"}
        )
