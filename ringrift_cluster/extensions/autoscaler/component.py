"""Runs the autoscaler on a voter, and offers its decision to the API."""

from __future__ import annotations

from functools import partial

from ringrift_cluster.extensions.autoscaler.execution import AutoscalerNodeSettings
from ringrift_cluster.extensions.autoscaler.policy import ScalingDecision
from ringrift_cluster.extensions.autoscaler.runner import Autoscaler
from ringrift_cluster.fleet.inventory import format_voter_entries
from ringrift_cluster.node.parts import NodeComponent, NodeContext, SupervisedTask
from ringrift_cluster.protocol.base import build_struct_from_attributes
from ringrift_cluster.protocol.fleet import Offered, Recommendations
from ringrift_cluster.supervise import TaskReport


def create_components(node: NodeContext) -> list[NodeComponent]:
    return [AutoscalerComponent(node)] if node.is_voter else []


class AutoscalerComponent(SupervisedTask):
    """Runs the autoscaler, which launches and terminates machines while this node is the leader."""

    def __init__(self, node: NodeContext) -> None:
        scaler = Autoscaler(node.services.replica, _build_settings_for_autoscaled_nodes(node))
        report = TaskReport("scaling")
        super().__init__(report.name, partial(scaler.run, report), scaler.metrics, report)
        node.services.scaling = lambda: describe_scaling_decision(scaler.decision)


def _build_settings_for_autoscaled_nodes(node: NodeContext) -> AutoscalerNodeSettings:
    """Return the cluster connection details that the autoscaler passes to new machines."""
    config, replica = node.config, node.services.replica
    ca_path = config.tls.ca if config.tls is not None else None

    def list_voter_entries() -> tuple[str, ...]:
        state = replica.live_state()
        assert state is not None, "a voter always has a state"
        return format_voter_entries(state.voters)

    return AutoscalerNodeSettings(
        cluster=list_voter_entries,
        tls_ca=ca_path.read_text(encoding="utf-8") if ca_path is not None else "",
        requires_join_token=config.auth_token is not None,
        min_nodes=config.min_nodes,
        max_nodes=config.max_nodes,
        dry_run=config.autoscale_dry_run,
    )


def describe_scaling_decision(decision: ScalingDecision | None) -> Recommendations | None:
    if decision is None:
        return None
    spent = decision.spent
    return build_struct_from_attributes(
        Recommendations,
        decision,
        rent=[Offered(offer.type, offer.cents) for offer in decision.rent],
        end=dict(decision.end),
        cents_an_hour=spent.hour,
        cents_in_24_hours=spent.day,
        cents_in_30_days=spent.month,
    )
