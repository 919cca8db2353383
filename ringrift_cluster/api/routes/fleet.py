"""Machines of the fleet: what the log knows of them, compared with the nodes that are up."""

from __future__ import annotations

from fastapi import APIRouter

from ringrift_cluster.api.dependencies import ADMIN, READ, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.openapi import refuses
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit_all
from ringrift_cluster.fleet import inventory
from ringrift_cluster.protocol.base import Outcomes, View, answer_from
from ringrift_cluster.protocol.fleet import Fleet, MachineChanges, Offered, Recommendations
from statemachine.commands.cluster import ChangeSetting
from statemachine.replica import NoLeader
from statemachine.settings import codec as settings_codec

router = APIRouter(tags=["fleet"], route_class=ApiRoute)


@router.get("/fleet", dependencies=[READ])
def listing(state: CurrentState, query: Query[View]) -> Fleet:
    """All machines, and whether their nodes are up."""
    return inventory.fleet(state)


@router.post("/fleet/machines", dependencies=[ADMIN])
async def change(call: CurrentCall, body: Body[MachineChanges]) -> Outcomes:
    """Change what the log knows of machines.

    Each change is answered for itself. One that somebody else was faster with is refused with `conflict`.
    """
    return await commit_all(
        call,
        [
            ChangeSetting(
                name=f"{inventory.PREFIX}{one.name}",
                value=settings_codec.encode(one.machine) if one.machine is not None else "",
                expected_version=one.expected_version,
                by=body.by,
            )
            for one in body.changes
        ],
    )


@router.get("/autoscale/recommendations", dependencies=[READ], responses=refuses("no_leader"))
async def recommendations(call: CurrentCall) -> Recommendations:
    """What autoscaling would do now.

    Asked of the leader, which decides; also while autoscaling is off or dry.
    """
    found = call.services.scaling()
    if found is None:
        status = call.services.replica.status()
        if status.leader_id and status.leader_id != status.node_id:
            raise NoLeader(f"the leader decides about machines; ask {status.leader_id}")
        raise NoLeader("the leader decides about machines, a few seconds after it began to lead")
    spent = found.spent
    return answer_from(
        Recommendations,
        found,
        rent=[Offered(offer.type, offer.cents) for offer in found.rent],
        end=dict(found.end),
        cents_an_hour=spent.hour,
        cents_in_24_hours=spent.day,
        cents_in_30_days=spent.month,
    )
