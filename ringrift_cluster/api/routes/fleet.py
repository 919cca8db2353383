"""Routes for the fleet's machine inventory and for the installer that a join line downloads."""

from __future__ import annotations

import asyncio
import threading
from functools import partial
from typing import Annotated

from starlette.responses import Response

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, JOIN, READ
from ringrift_cluster.api.older_clients import restore_hidden_fields
from ringrift_cluster.api.openapi import declare_response_media
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.routing import UnitsCheckedByRoute
from ringrift_cluster.api.writes import commit_commands
from ringrift_cluster.fleet import inventory
from ringrift_cluster.fleet.join_line import build_installer
from ringrift_cluster.fleet.wheel import WheelUnavailable
from ringrift_cluster.operations.lookups import decode_stored_setting
from ringrift_cluster.protocol.base import Outcomes, View
from ringrift_cluster.protocol.fleet import Fleet, MachineChanges
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.unit_fields import parse_units
from statemachine.commands.cluster import ChangeSetting
from statemachine.errors import Code
from statemachine.settings import Machine
from statemachine.settings import codec as settings_codec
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


@router.post("/fleet/machines", dependencies=[ADMIN])
async def change_machine_inventory(
    call: RequestContext, body: Annotated[MachineChanges, UnitsCheckedByRoute()]
) -> Outcomes:
    """Add, update or remove machines in the inventory.

    Each change has its own result. A change is rejected with `conflict` if another client modified that machine first.
    """
    commands = []
    for change in body.changes:
        name = f"{inventory.PREFIX}{change.name}"
        value = ""
        if change.machine is not None:
            stored = await read_state(call, partial(decode_stored_setting, name=name))
            try:
                parse_units(change.machine, Machine, stored=stored)
            except ValueError as error:
                raise Problem(Code.INVALID, f"setting {name}: {error}") from None
            value = await restore_hidden_fields(call, name, settings_codec.encode(change.machine))
        commands.append(ChangeSetting(name, value, change.expected_version, body.by))
    return await commit_commands(call, commands)
