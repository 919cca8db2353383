"""The alerts for a missing leader, and for unreachable voters and nodes.

The command line imports this module, so it must not import the state machine.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from msgspec.structs import replace

from executors.text.plurals import format_count
from ringrift_cluster.monitoring.alerts.grouping import render_alert
from ringrift_cluster.monitoring.alerts.kinds import AlertCondition, AlertKind
from statemachine.cluster.reliability import is_node_reliable
from statemachine.conditions import Severity
from statemachine.query_results import Alarm
from statemachine.schema.peers import Peer

NO_LEADER = AlertKind("no_leader", "The responding node knows of no leader.")
VOTER_SILENT = AlertKind("voter_silent", "A voter is unreachable.")
NODE_UNREACHABLE = AlertKind(
    "node_unreachable", "A permanent node misses heartbeats, unless it has left or its rented machine is gone."
)


def build_no_leader_alert(node_id: str) -> Alarm:
    remedy = (
        "a majority of the voters must be running and able to reach each other; "
        "see `ringrift-node cluster voters list`, and use `status --check` in scripts"
    )
    cause = f"node {node_id} knows of no leader"
    return render_alert([AlertCondition(NO_LEADER.name, cause, remedy, severity=Severity.FAILED)])


def find_voter_alerts(voters: Collection[str], silent_voters: Collection[str]) -> Iterator[Alarm]:
    spare_count = len(voters) - len(silent_voters) - (len(voters) // 2 + 1)
    if spare_count < 0:
        margin = "the reachable voters are not a majority"
    elif spare_count == 0:
        margin = "one more failure stops the cluster"
    else:
        margin = f"the quorum can tolerate {format_count(spare_count, 'more failure')}"
    severity = Severity.WARNING if spare_count > 0 else Severity.FAILED
    for name in sorted(silent_voters):
        condition = AlertCondition(
            VOTER_SILENT.name,
            f"voter {name} is unreachable",
            f"{margin}; restart the voter",
            node=name,
            severity=severity,
        )
        yield replace(render_alert([condition]), node=name)


def find_unreachable_nodes(
    nodes: Iterable[Peer], silent_voters: Collection[str], now_ms: int
) -> Iterator[AlertCondition]:
    """Report the nodes that should send heartbeats but do not. Silent voters have their own alerts."""
    absent_nodes = [node for node in nodes if not is_node_reliable(node) and not node.may_be_absent]
    last_heartbeats = sorted((node.heard_at_ms, node.peer) for node in absent_nodes if node.peer not in silent_voters)
    for heard_at_ms, name in last_heartbeats:
        silence_s = (now_ms - heard_at_ms) // 1000
        duration = f"{silence_s} s" if silence_s < 120 else f"{silence_s // 60:,} min"
        remedy = (
            f"see `ringrift-node why {name}` and `ringrift-node nodes`; "
            "if the machine is up, restart its node, for example with `ringrift-node fleet update --restart`"
        )
        yield AlertCondition(NODE_UNREACHABLE.name, f"{name} has been unreachable for {duration}", remedy, node=name)
