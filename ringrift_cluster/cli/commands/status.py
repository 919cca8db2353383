"""The `status` command, which shows the health of the cluster, the progress of each config and the alerts."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated

from click.exceptions import Exit
from msgspec.structs import replace

from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.parameters import Option
from ringrift_cluster.cli.render.status import format_cluster_status
from ringrift_cluster.cli.render.styles import Style, style_text
from ringrift_cluster.cli.render.table import Printable
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.fleet.unfinished_creation import build_unfinished_creation_notice
from ringrift_cluster.monitoring.alerts.availability import NODE_UNREACHABLE, VOTER_SILENT, find_voter_alerts
from ringrift_cluster.protocol.overview import Overview
from ringrift_cluster.protocol.status import Status

if TYPE_CHECKING:  # The module loads most row types, and only `-o wide` needs it.
    from ringrift_cluster.protocol.peers import GpuView

#: How long `status` waits for a starting node. After that, the reason for the delay is reported.
STARTUP_WAIT_S = 5.0
#: How long `status` waits for each further node. If the quorum is lost, these nodes may never respond.
OTHER_NODE_TIMEOUT_S = 2.0
#: Exit code of `status --check` if there is an alert.
EXIT_ATTENTION = 1


def show_cluster_status(
    call: CliContext,
    check: Annotated[bool, Option("--check", help="Exit with code 1 if there is an alert.")] = False,
) -> None:
    """Show the health of the cluster, the progress of each config, and alerts.

    ELO is the rating of the champion, and 24 H is its change in the last 24 hours. A rating with `~` is not connected
    to a baseline, `(est.)` marks an estimate for a new champion, and `?` is not available yet. `-o wide` adds the Raft
    state of the node that responds. Of several addresses, the first node that has caught up with the leader responds.
    """
    with call.connect(retry_s=STARTUP_WAIT_S) as client:
        cluster_status = _fetch_status_of_ready_node(client)
        url = client.session.current_url
        checked_status = cluster_status
        if check or not call.as_json:
            checked_status = _refresh_reachable_voters(client, checked_status)
            checked_status = _refresh_voter_alerts(checked_status)

        def render(_: Status) -> Iterator[Printable]:
            overview = _fetch_overview(client)
            gpus = _fetch_gpus(client) if call.wide else []
            shown_status = checked_status
            if notice := build_unfinished_creation_notice(call.saved_cluster):
                yield style_text(notice, Style.WARNING)
                # The stopped local node is listed until `fleet create` removes it, and must not be restarted.
                alarms = tuple(alarm for alarm in checked_status.alarms if alarm.kind != NODE_UNREACHABLE.name)
                shown_status = replace(checked_status, alarms=alarms)
            yield from call.name_work_in(format_cluster_status(shown_status, overview, url, gpus))

        call.emit(replace(cluster_status, alarms=checked_status.alarms), render)
    if check and checked_status.alarms:
        raise Exit(EXIT_ATTENTION)


def _fetch_status_of_ready_node(client: Client) -> Status:
    """Return the first node's status only if no node is ready. A restarted or isolated node has an outdated state."""
    first_status = client.status()
    if first_status.ready:
        return first_status
    session = client.session
    first_url = session.current_url
    for url in session.other_urls:
        session.return_to_node(url)
        with suppress(ClientError), session.without_retries(OTHER_NODE_TIMEOUT_S):
            other_status = client.status()
            if other_status.ready:
                return other_status
    session.return_to_node(first_url)
    return first_status


def _refresh_reachable_voters(client: Client, value: Status) -> Status:
    """Replace `voters_heard` with the leader's view, or with the voters' own view if a follower knows of no leader.

    A follower lists only its replication source, and a voter's connection to a frozen process stays open.
    """
    if value.role == "leader" or (value.role != "follower" and value.leader_id is None):
        return value
    try:
        voters = client.voters().voters
    except ClientError:
        return value
    # The list includes nodes that are still catching up, which do not count toward the quorum.
    reachable = {voter.node_id for voter in voters if voter.state != "silent"}
    return replace(value, voters_heard=tuple(name for name in value.voters if name in reachable))


def _refresh_voter_alerts(value: Status) -> Status:
    """Show the leader's alerts about voters, which another node lists only after a delay."""
    silent_voters = set(value.voters) - set(value.voters_heard)
    others = [alert for alert in value.alarms if alert.kind != VOTER_SILENT.name or alert.node not in silent_voters]
    return replace(value, alarms=(*find_voter_alerts(value.voters, silent_voters), *others))


def _fetch_overview(client: Client) -> Overview | None:
    """Return the overview, or None if the node is overloaded."""
    with suppress(ClientError):
        return client.overview()
    return None


def _fetch_gpus(client: Client) -> list[GpuView]:
    with suppress(ClientError):
        return client.gpus().gpus
    return []
