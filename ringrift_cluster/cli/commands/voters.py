"""Commands to list, add and remove voters."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from click.exceptions import Exit

from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_UNAVAILABLE
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.format import format_duration
from ringrift_cluster.cli.render.table import Fields, Printable, Table
from ringrift_cluster.protocol.voters import VoterList, VotersChanged

voters_app = Group(help="List, add and remove voting nodes.")

#: Voter states that do not include the time of the voter's last response.
STATES_WITHOUT_RESPONSE_TIME = frozenset({"unknown", "heard", "silent"})

Request = Annotated[
    str, Option("--request-id", help="Idempotency key. Reuse the ID of an earlier request to retry it safely.")
]


@voters_app.command("list")
def list_voters(call: CliContext) -> None:
    """List the voters and their replication progress. The exit code is 3 if there is no leader."""
    voter_list = call.client.voters()
    call.emit(voter_list, format_voter_list)
    if voter_list.leader_id is None:
        raise Exit(EXIT_UNAVAILABLE)


def format_voter_list(value: VoterList) -> Iterable[Printable]:
    yield Table.from_objects(
        value.voters,
        "voter=node_id role state +match lag answered +raft http +log",
        {
            "match": lambda row: row.match or "-",
            "answered": lambda row: (
                f"{format_duration(row.silent_ms)} ago"
                if row.silent_ms or row.state not in STATES_WITHOUT_RESPONSE_TIME
                else "-"
            ),
            "raft": lambda row: row.raft_address or "-",
            "http": lambda row: row.address or "-",
            "log": lambda row: row.log_id[:12] or "-",
        },
    )
    yield Fields({"+Membership set by entry": value.index})
    if value.note:
        yield f"! {value.note}"
    yield from (f"! {row.node_id}: {row.detail}" for row in value.voters if row.detail)
    yield f"the leader is {value.leader_id}" if value.leader_id else "there is no leader"


@voters_app.command("add")
def add_voter(
    call: CliContext,
    node_id: Annotated[str, Argument(help="A running follower that has caught up and is reachable on its Raft port.")],
    request_id: Request = "",
) -> None:
    """Promote a follower to a voter.

    The follower must have caught up with the Raft log. If the node is already a voter, its new address is recorded.
    `fleet add-voter` and `fleet replace-voter` also install the node and its credentials over SSH.
    """
    call.emit(call.client.add_voter(node_id, request_id), _format_voter_change)
    call.save_voter_addresses(call.client)


@voters_app.command("remove")
def remove_voter(
    call: CliContext,
    node_id: Annotated[str, Argument(help="The voter to remove. A leader first transfers its leadership.")],
    request_id: Request = "",
) -> None:
    """Demote a voter to a follower.

    The node's Raft log is moved aside, not deleted.
    """
    call.emit(call.client.remove_voter(node_id, request_id), _format_voter_change)
    call.save_voter_addresses(call.client)


def _format_voter_change(value: VotersChanged) -> Iterable[Printable]:
    yield f"the voters are now {', '.join(value.voters)}"
    if value.warning:
        yield f"! {value.warning}"
