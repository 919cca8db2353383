"""The commands that stop or restart a node."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Annotated

import click

from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_REFUSED, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.progress import show_progress
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.client import Client
from ringrift_cluster.protocol.admin import ShuttingDown
from ringrift_cluster.protocol.quorum import (
    POLL_INTERVAL_S,
    QUORUM_WAIT_S,
    explain_why_restart_is_unsafe,
    explain_why_stop_is_unsafe,
    list_confirmed_voter_states,
)
from ringrift_cluster.protocol.voters import Quorum

#: How long each action waits for the other voters. In a loop of restarts, the previous voter is still starting.
WAIT_S = {"stop": QUORUM_WAIT_S, "restart": 60.0}

_ExplainObstacle = Callable[[str, Mapping[str, str]], str]
NodeId = Annotated[
    str | None,
    Argument(help="The node ID. Default: the node at --api, after confirmation in a terminal.", names="node"),
]
LogReason = Annotated[str, Option(help="Reason to record in the node log.")]
Force = Annotated[bool, Option("--force", help="Proceed even if the cluster loses its quorum.")]


def shut_down_node(
    call: CliContext,
    node_id: NodeId = None,
    reason: LogReason = "",
    stop_jobs: Annotated[bool, Option("--stop-jobs", help="Also stop the node's jobs.")] = False,
    force: Force = False,
) -> None:
    """Stop a node, even if it is behind NAT. Its jobs keep running while it is down, unless --stop-jobs is given.

    The command refuses to stop a voter that the quorum needs, unless that voter is the only one or you pass --force.
    """
    with _disable_failover_if_node_omitted(call, node_id).connect() as client:
        node_id = node_id or _confirm_target_node(call, client, "stop")
        voter = _identify_voter(client, node_id)
        if voter and not force:
            _check_quorum_without_voter(client, voter, "stop", _explain_why_shutdown_is_unsafe)
        stopping = client.shutdown(reason=reason, stop_jobs=stop_jobs, node_id=node_id)
        call.emit(stopping, _format_shutdown_result)


def restart_node(call: CliContext, node_id: NodeId = None, reason: LogReason = "", force: Force = False) -> None:
    """Restart a node process without stopping its jobs. The node starts the release installed on its machine.

    If the quorum needs the voter because another voter is down, the command waits up to a minute. It then refuses,
    unless you pass --force.
    """
    with _disable_failover_if_node_omitted(call, node_id).connect() as client:
        node_id = node_id or _confirm_target_node(call, client, "restart")
        voter = _identify_voter(client, node_id)
        if voter and not force:
            _check_quorum_without_voter(client, voter, "restart", explain_why_restart_is_unsafe)
        call.emit(client.restart(reason=reason, node_id=node_id), _format_shutdown_result)


def _disable_failover_if_node_omitted(call: CliContext, node_id: str | None) -> CliContext:
    """Disable failover if no node ID is given, because the request then targets the node at the first address."""
    return call if node_id else replace(call, api=call.api.split(",")[0])


def _confirm_target_node(call: CliContext, client: Client, action: str) -> str | None:
    """Ask the user to confirm the node at --api, and return its ID. Return None in scripts and for the only node."""
    if call.as_json or not sys.stdin.isatty() or client.status().total_peers == 1:
        return None
    target = client.raft_state()
    click.confirm(
        f"No node was specified. {action.capitalize()} {target.node_id} ({target.role})?", abort=True, err=True
    )
    return target.node_id


def _identify_voter(client: Client, node_id: str | None) -> str | None:
    """Return the ID of the target if it is a voter.

    The read also moves the client to an address that responds, which the request to stop does not do, because that
    request must never be repeated.
    """
    replica = client.raft_state()
    target = node_id or replica.node_id
    return target if target in replica.voters else None


def _explain_why_shutdown_is_unsafe(voter: str, states: Mapping[str, str]) -> str:
    # Stopping the only voter is the usual way to stop a cluster on one machine.
    return explain_why_stop_is_unsafe([voter], states) if len(states) > 1 else ""


def _check_quorum_without_voter(client: Client, voter: str, action: str, explain_obstacle: _ExplainObstacle) -> None:
    """Exit if the quorum needs the voter."""
    if obstacle := _wait_for_other_voters(client, voter, explain_obstacle, WAIT_S[action]):
        advice = "Start the other voters, or pass --force to give up the quorum."
        raise fail(f"cannot {action} {voter}: {obstacle}. {advice}", EXIT_REFUSED)


def _wait_for_other_voters(client: Client, voter: str, explain_obstacle: _ExplainObstacle, wait_s: float) -> str:
    """Wait until the quorum does not need the voter. Return the obstacle that remains after `wait_s`, if any."""
    started_at = time.monotonic()
    with show_progress("checking the other voters"):
        while True:
            elapsed_s = time.monotonic() - started_at
            voters = client.voters()
            states = list_confirmed_voter_states(voters, elapsed_s)
            # A voter keeps replicating for some seconds after it has begun to stop.
            states |= {name: "" for name in _list_unhealthy_voters(client) if name in states}
            obstacle = explain_obstacle(voter, states) if voter in states else ""
            if not obstacle or elapsed_s >= wait_s:
                break
            time.sleep(POLL_INTERVAL_S)  # The voters do not announce that they have caught up.
    # A cluster that still has no leader has no quorum to lose, and a restart may be its repair.
    return obstacle if voters.leader_id is not None else ""


def _list_unhealthy_voters(client: Client) -> list[str]:
    """Return the voters that report a problem, or do not respond when they are asked directly."""
    quorum = client.run(client.session.get("/raft/quorum", Quorum))
    return [voter.node_id for voter in quorum.voters if not voter.healthy or not voter.role]


def _format_shutdown_result(value: ShuttingDown) -> Iterable[Printable]:
    yield f"{value.node_id}: {value.detail}"
