"""Commands about the whole cluster: leader, pause, restart, feature level."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from dataclasses import replace
from typing import Annotated

import click

from ringrift_cluster.cli.core.command import Argument, Option
from ringrift_cluster.cli.core.context import CliCall, Reason
from ringrift_cluster.cli.render.format import span
from ringrift_cluster.cli.render.output import outcome_line
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.client import Client
from ringrift_cluster.protocol.admin import ShuttingDown
from ringrift_cluster.protocol.relay import RelayStatus
from ringrift_cluster.protocol.voters import FeatureLevel, Leader, Transferred


def leader(
    call: CliCall,
    transfer: Annotated[bool, Option("--transfer", help="Hand leadership over.")] = False,
    to: Annotated[str | None, Option("--to", help="The voter that should lead; with --transfer.")] = None,
) -> None:
    """Show the leader, or change it with --transfer.

    Leadership goes to the most up-to-date voter unless --to names one.
    """
    if transfer or to:
        call.emit(call.client.transfer_leadership(to), _transfer_lines)
    else:
        call.emit(call.client.leader(), _leader_lines)


def _transfer_lines(value: Transferred) -> Iterable[Printable]:
    yield f"{value.leader_id} leads now"


def _leader_lines(value: Leader) -> Iterable[Printable]:
    yield f"{value.leader_id or 'nobody'} leads in term {value.term}, at {value.address or '?'}"


def pause(call: CliCall, reason: Reason = "") -> None:
    """Stop placement, claims and policies. Running jobs continue."""
    call.emit(call.client.pause(True, reason), outcome_line("the cluster is paused"))


def resume(call: CliCall) -> None:
    """End a pause."""
    call.emit(call.client.pause(False), outcome_line("the cluster goes on"))


NodeId = Annotated[
    str | None, Argument(help="The node; without it the one at --api, after a question in a terminal.", names="node")
]
LogReason = Annotated[str, Option(help="The reason, for the log of the node.")]


def shutdown(
    call: CliCall,
    node_id: NodeId = None,
    reason: LogReason = "",
    stop_jobs: Annotated[bool, Option("--stop-jobs", help="Stop its jobs instead of leaving them.")] = False,
) -> None:
    """Stop a node, also one behind NAT. Its jobs continue until it is started again, unless --stop-jobs is given."""
    with _first_address_only(call, node_id).connect() as client:
        node_id = node_id or _agreed(call, client, "stop")
        stopping = client.shutdown(reason=reason, stop_jobs=stop_jobs, node_id=node_id)
        call.emit(stopping, _shutdown_lines)


def restart(call: CliCall, node_id: NodeId = None, reason: LogReason = "") -> None:
    """Restart the process of a node. Its jobs continue. It runs the release that is installed there."""
    with _first_address_only(call, node_id).connect() as client:
        node_id = node_id or _agreed(call, client, "restart")
        call.emit(client.restart(reason=reason, node_id=node_id), _shutdown_lines)


def _first_address_only(call: CliCall, node_id: str | None) -> CliCall:
    """Without a node id the request is for the node at the first address, and must not go to another one."""
    return call if node_id else replace(call, api=call.api.split(",")[0])


def _agreed(call: CliCall, client: Client, act: str) -> str | None:
    """The node at --api, once a person in a terminal agrees that it is meant. Scripts are not asked."""
    if call.as_json or not sys.stdin.isatty():
        return None
    asked = client.raft_state()
    click.confirm(f"No node is named. {act.capitalize()} {asked.node_id} ({asked.role})?", abort=True, err=True)
    return asked.node_id


def _shutdown_lines(value: ShuttingDown) -> Iterable[Printable]:
    yield f"{value.node_id}: {value.detail}"


def channels(call: CliCall) -> None:
    """List the channels of followers to voters."""
    call.emit(call.client.channels(), _channel_lines)


def _channel_lines(value: RelayStatus) -> Iterable[Printable]:
    yield Table.of(
        value.channels,
        "node=node_id voter open_for asked answering",
        {"open_for": lambda row: span(row.open_for_s * 1000)},
    )
    if value.not_asked:
        yield f"! not asked, since they do not answer: {', '.join(value.not_asked)}"


def feature_level(
    call: CliCall,
    level: Annotated[
        int | None, Argument(help="The new level; without it the present one is shown.", min=1, max=1000)
    ] = None,
) -> None:
    """Show the feature level, or raise it.

    A new level lets the cluster use features of a new release, once every node has that release. It is raised by one at
    a time and never lowered.
    """
    if level is None:
        call.emit(call.client.feature_level(), feature_level_lines)
    else:
        call.emit(call.client.raise_feature_level(level), outcome_line(f"the cluster is at feature level {level}"))


def feature_level_lines(value: FeatureLevel) -> Iterable[Printable]:
    """The present level, and the nodes that are not ready for the next one."""
    yield f"the cluster is at feature level {value.level}"
    following = value.level + 1
    if value.supported < following:
        yield f"the release of the asked node supports no later one than {value.supported}"
    elif not value.not_ready:
        yield f"every node is ready for level {following}: ringrift-node feature-level {following}"
    else:
        yield f"level {following} waits for these nodes; upgrade or retire them first:"
        yield Table.of(
            value.not_ready, "node=node_id status release supports", {"release": lambda row: row.release or "unknown"}
        )
