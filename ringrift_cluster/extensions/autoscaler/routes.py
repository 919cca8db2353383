"""The route that reports the autoscaler's latest decision."""

from __future__ import annotations

from functools import partial

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.leader_relay import serve_on_leader
from ringrift_cluster.api.openapi import declare_error_codes
from ringrift_cluster.api.router import Router
from ringrift_cluster.protocol.fleet import Recommendations
from statemachine.replica import NoLeader

router = Router("fleet")


@router.get("/autoscale/recommendations", dependencies=[READ], responses=declare_error_codes("no_leader"))
async def get_autoscaling_recommendations(call: RequestContext) -> Recommendations:
    """Get the actions that the autoscaler would take now.

    The leader makes the autoscaling decisions, and other nodes relay the request to it. The request also works while
    autoscaling is disabled or in dry-run mode.
    """
    return await serve_on_leader(call, partial(_get_latest_scaling_decision, call), Recommendations)


async def _get_latest_scaling_decision(call: RequestContext) -> Recommendations:
    decision = call.services.scaling()
    if decision is None:
        raise NoLeader("no autoscaling decision yet; the leader makes the first one a few seconds after its election")
    return decision
