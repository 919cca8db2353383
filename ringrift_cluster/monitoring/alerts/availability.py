"""The alerts for a missing leader, unreachable voters and nodes, and a paused cluster.

The command line imports this module, so it must not import the state machine.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from msgspec.structs import replace

from executors.text.plurals import format_count
from ringrift_cluster.monitoring.alerts.kinds import AlertKind, format_other_nodes
from statemachine.cluster.reliability import is_node_reliable
from statemachine.query_results import Alarm
from statemachine.schema.peers import Peer

NO_LEADER = AlertKind("no_leader", "The responding node knows of no leader.")
VOTER_SILENT = AlertKind("voter_silent", "A voter is unreachable.")
NODE_UNREACHABLE = AlertKind(
    "node_unreachable", "A permanent node misses heartbeats, unless it has left or its rented machine is gone."
)
CLUSTER_PAUSED = AlertKind("cluster_paused", "Scheduling is paused in the whole cluster.")


def build_no_leader_alert(node_id: str) -> Alarm:
    advice = (
        ": a majority of the voters must be running and able to reach each other; "
        "see `ringrift-node cluster voters list`, and use `status --check` in scripts"
    )
    return replace(NO_LEADER.build_alert(1, f"node {node_id} knows of no leader", advice), critical=True)


def find_voter_alerts(voters: Collection[str], silent_voters: Collection[str]) -> Iterator[Alarm]:
    spare_count = len(voters) - len(silent_voters) - (len(voters) // 2 + 1)
    if spare_count < 0:
        margin = "the reachable voters are not a majority"
    elif spare_count == 0:
        margin = "one more failure stops the cluster"
    else:
        margin = f"the quorum can tolerate {format_count(spare_count, 'more failure')}"
    for name in sorted(silent_voters):
        alert = VOTER_SILENT.build_alert(1, f"voter {name} is unreachable", f"; {margin}; restart the voter")
        yield replace(alert, node=name, faulty_node=name, critical=spare_count <= 0)


def find_unreachable_node_alerts(nodes: Iterable[Peer], silent_voters: Collection[str], now_ms: int) -> Iterator[Alarm]:
    """Yield one alert for the nodes that should send heartbeats but do not. Silent voters have their own alerts."""
    absent_nodes = [node for node in nodes if not is_node_reliable(node) and not node.may_be_absent]
    last_heartbeats = sorted((node.heard_at_ms, node.peer) for node in absent_nodes if node.peer not in silent_voters)
    if not last_heartbeats:
        return
    heard_at_ms, name = last_heartbeats[0]
    silence_s = (now_ms - heard_at_ms) // 1000
    duration = f"{silence_s} s" if silence_s < 120 else f"{silence_s // 60:,} min"
    other_nodes = format_other_nodes([other_name for _, other_name in last_heartbeats[1:]])
    headline = f"{name} has been unreachable for {duration}{other_nodes}"
    advice = (
        f"; see `ringrift-node why {name}` and `ringrift-node nodes`"
        "; if the machine is up, restart its node, for example with `ringrift-node fleet update --restart`"
    )
    yield NODE_UNREACHABLE.build_alert(len(last_heartbeats), headline, advice, faulty_node=name)


def build_pause_alert(reason: str) -> Alarm:
    headline = f"the cluster is paused: {reason or 'no reason given'}"
    return CLUSTER_PAUSED.build_alert(1, headline, "; run `ringrift-node resume`")
