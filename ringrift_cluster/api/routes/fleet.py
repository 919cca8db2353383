"""Routes for the fleet's machine inventory and for the installer that a join line downloads."""

from __future__ import annotations

import asyncio
import threading
from functools import partial
from typing import Annotated

from starlette.responses import Response

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import JOIN, READ
from ringrift_cluster.api.older_clients import read_writer_level
from ringrift_cluster.api.openapi import declare_response_media
from ringrift_cluster.api.reads import LATEST, read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routing import UnitsCheckedByRoute
from ringrift_cluster.api.writes import commit_commands
from ringrift_cluster.fleet import inventory
from ringrift_cluster.fleet.join_line import build_installer
from ringrift_cluster.fleet.wheel import WheelUnavailable
from ringrift_cluster.operations.settings.setting_writes import plan_machine_change
from ringrift_cluster.protocol.base import Outcomes, View
from ringrift_cluster.protocol.fleet import Fleet, MachineChanges
from ringrift_cluster.protocol.problems import Problem
from statemachine.state import State

router = Router("fleet")
#: Machines often start together, and the installer should be built only once.
_INSTALLER_LOCK = threading.Lock()


@router.get("/fleet", dependencies=[READ])
def list_machines(state: State, query: View) -> Fleet:
    """List all machines and whether their nodes are up."""
    return inventory.build_fleet_view(state)


@router.get(
    "/fleet/installer",
    dependencies=[JOIN],
    responses=declare_response_media({"application/zip": "A Python ZIP application."}),
)
async def download_installer(call: RequestContext) -> Response:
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


@router.write
async def change_machine_inventory(
    call: RequestContext, body: Annotated[MachineChanges, UnitsCheckedByRoute()]
) -> Outcomes:
    plan = partial(plan_machine_change, by=body.by, client_level=read_writer_level(call))
    return await commit_commands(call, await read_state_per_key(call, lambda _: body.changes, plan, LATEST))
