"""Routes for the fleet's machine inventory and for autoscaling recommendations."""

from __future__ import annotations

import asyncio
import threading
from functools import partial

from fastapi import APIRouter
from starlette.responses import Response

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, JOIN, READ, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.leader_relay import serve_on_leader
from ringrift_cluster.api.openapi import declare_error_codes, declare_response_media
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit_commands
from ringrift_cluster.fleet import inventory
from ringrift_cluster.fleet.join_line import build_installer
from ringrift_cluster.fleet.wheel import WheelUnavailable
from ringrift_cluster.protocol.base import Outcomes, View, build_struct_from_attributes
from ringrift_cluster.protocol.fleet import Fleet, MachineChanges, Offered, Recommendations
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.cluster import ChangeSetting
from statemachine.replica import NoLeader
from statemachine.settings import codec as settings_codec

router = APIRouter(tags=["fleet"], route_class=ApiRoute)
#: Machines often start together, and the installer should be built only once.
_INSTALLER_LOCK = threading.Lock()


@router.get("/fleet", dependencies=[READ])
def list_machines(state: CurrentState, query: Query[View]) -> Fleet:
    """List all machines and whether their nodes are up."""
    return inventory.build_fleet_view(state)


@router.get(
    "/fleet/installer",
    dependencies=[JOIN],
    responses=declare_response_media({"application/zip": "A Python ZIP application."}),
)
async def download_installer(call: CurrentCall) -> Response:
    """Download the installer of this node's release.

    The line that `ringrift-node nodes join-command` prints downloads and runs it.
    """

    def build_installer_under_lock() -> bytes:
        with _INSTALLER_LOCK:
            return build_installer()

    try:
        return Response(await asyncio.to_thread(build_installer_under_lock), media_type="application/zip")
    except (WheelUnavailable, OSError) as error:
        raise Problem("unexpected", f"this node cannot package its release: {error}") from error


@router.post("/fleet/machines", dependencies=[ADMIN])
async def change_machine_inventory(call: CurrentCall, body: Body[MachineChanges]) -> Outcomes:
    """Add, update or remove machines in the inventory.

    Each change has its own result. A change is rejected with `conflict` if another client modified that machine first.
    """
    return await commit_commands(
        call,
        [
            ChangeSetting(
                name=f"{inventory.PREFIX}{machine_change.name}",
                value=settings_codec.encode(machine_change.machine) if machine_change.machine is not None else "",
                expected_version=machine_change.expected_version,
                by=body.by,
            )
            for machine_change in body.changes
        ],
    )


@router.get("/autoscale/recommendations", dependencies=[READ], responses=declare_error_codes("no_leader"))
async def get_autoscaling_recommendations(call: CurrentCall) -> Recommendations:
    """Get the actions that the autoscaler would take now.

    The leader makes the autoscaling decisions, and other nodes relay the request to it. The request also works while
    autoscaling is disabled or in dry-run mode.
    """
    return await serve_on_leader(call, partial(_describe_latest_scaling_decision, call), Recommendations)


async def _describe_latest_scaling_decision(call: RequestContext) -> Recommendations:
    decision = call.services.scaling()
    if decision is None:
        raise NoLeader("no autoscaling decision yet; the leader makes the first one a few seconds after its election")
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
