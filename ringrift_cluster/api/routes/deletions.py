"""Routes that delete a config, project, template or sweep, after a dry run whose result the caller confirms."""

from __future__ import annotations

from contextlib import suppress

import msgspec

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.reads import LATEST, read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command, commit_deduplicated
from ringrift_cluster.operations.configs.deletions import build_dry_run
from ringrift_cluster.protocol.deletions import (
    ConfigDeletionRequest,
    Deletion,
    DeletionRequest,
    ProjectDeletionRequest,
    SweepDeletionRequest,
    TemplateDeletionRequest,
)
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.deletions import DeleteResource, PurgeConfig, PurgeSweep
from statemachine.deletion.plans import DeletedContents
from statemachine.errors import Code
from statemachine.replica import ReplicaError

router = Router("deletion")

#: Maximum time that a request spends on the remaining rows of a large config or sweep. The leader deletes the rest.
MAX_PURGE_S = 5.0


@router.write
async def delete_config(call: RequestContext, body: ConfigDeletionRequest) -> Deletion:
    return await _plan_or_delete(call, "config", body, stop=body.stop)


@router.write
async def delete_project(call: RequestContext, body: ProjectDeletionRequest) -> Deletion:
    return await _plan_or_delete(call, "project", body)


@router.write
async def delete_template(call: RequestContext, body: TemplateDeletionRequest) -> Deletion:
    return await _plan_or_delete(call, "template", body)


@router.write
async def delete_sweep(call: RequestContext, body: SweepDeletionRequest) -> Deletion:
    return await _plan_or_delete(call, "sweep", body)


async def _plan_or_delete(call: RequestContext, kind: str, body: DeletionRequest, *, stop: bool = False) -> Deletion:
    if body.dry_run == bool(body.confirmation):
        raise Problem(
            Code.INVALID,
            f"to delete {kind} {body.name}, first send only dry_run=true, which lists what would be deleted, and then "
            "only the `confirmation` from that response",
        )
    if body.dry_run:
        return await read_state(call, lambda state: build_dry_run(state, kind, body.name, stop=stop), LATEST)
    resource = f"{kind}/{body.name}"
    outcome = await commit_deduplicated(call, DeleteResource(resource, body.confirmation, stop), body.request_id)
    if outcome.result["is_purging"]:
        await _purge_remaining_rows(call, PurgeSweep(body.name) if kind == "sweep" else PurgeConfig(body.name))
    return Deletion(resource, deleted=True, contents=msgspec.convert(outcome.result["contents"], DeletedContents))


async def _purge_remaining_rows(call: RequestContext, purge: PurgeConfig | PurgeSweep) -> None:
    deadline_s = call.services.monotonic_s() + MAX_PURGE_S
    is_purging = True
    # The resource is already deleted, so a failover must not be reported as a failure of the request.
    with suppress(ReplicaError):
        while is_purging and call.services.monotonic_s() < deadline_s:
            is_purging = (await commit_command(call, purge)).result
