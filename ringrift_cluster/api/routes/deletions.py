"""Routes that delete a config, project or template, after a dry run whose result the caller confirms."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress

import msgspec

from executors.text.suggestions import known_names_hint
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command, commit_deduplicated
from ringrift_cluster.operations.lookups import resolve_config_filter
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.deletions import ConfigDeletionRequest, Deletion, DeletionRequest
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.deletions import DeleteResource, PurgeConfig
from statemachine.deletion.plans import DeletedContents
from statemachine.deletion.resources import plan_deletion
from statemachine.errors import Code, Refused
from statemachine.replica import Consistency, ReplicaError
from statemachine.state import State

router = Router("deletion")

#: Maximum time that a request spends on the remaining rows of a large config. The leader deletes the rest.
MAX_PURGE_S = 5.0


@router.post("/configs/delete", dependencies=[ADMIN])
async def delete_config(call: RequestContext, body: ConfigDeletionRequest) -> Deletion:
    """Delete a config with its models, games, results, work items and finished branches.

    First send `dry_run`, and then the `confirmation` from its response. The deletion is rejected if there are
    obstacles, or if a user has changed the config or added to it since the dry run.
    """
    return await _plan_or_delete(call, "config", body, stop=body.stop)


@router.post("/projects/delete", dependencies=[ADMIN])
async def delete_project(call: RequestContext, body: DeletionRequest) -> Deletion:
    """Delete a project with its code versions and templates.

    First send `dry_run`, and then the `confirmation` from its response. The deletion is rejected while a config, test,
    search, unfinished work item or pinned model uses the project.
    """
    return await _plan_or_delete(call, "project", body)


@router.post("/templates/delete", dependencies=[ADMIN])
async def delete_template(call: RequestContext, body: DeletionRequest) -> Deletion:
    """Delete a job template.

    First send `dry_run`, and then the `confirmation` from its response. The deletion is rejected while a config,
    search, unfinished work item or pinned model uses the template.
    """
    return await _plan_or_delete(call, "template", body)


async def _plan_or_delete(call: RequestContext, kind: str, body: DeletionRequest, *, stop: bool = False) -> Deletion:
    if body.dry_run == bool(body.confirmation):
        raise Problem(
            Code.INVALID,
            f"to delete {kind} {body.name}, first send only dry_run=true, which lists what would be deleted, and then "
            "only the `confirmation` from that response",
        )
    if body.dry_run:
        view = View(consistency=Consistency.LINEARIZABLE)
        return await read_state(call, lambda state: _build_dry_run(state, kind, body.name, stop=stop), view)
    resource = f"{kind}/{body.name}"
    outcome = await commit_deduplicated(call, DeleteResource(resource, body.confirmation, stop), body.request_id)
    if outcome.result["is_purging"]:
        await _purge_remaining_rows(call, body.name)
    return Deletion(resource, deleted=True, contents=msgspec.convert(outcome.result["contents"], DeletedContents))


def _build_dry_run(state: State, kind: str, name: str, *, stop: bool) -> Deletion:
    try:
        plan = plan_deletion(state, f"{kind}/{name}", stop=stop)
    except Refused as refused:
        hint = known_names_hint(name, _list_names(state, kind)) if refused.code is Code.NOT_FOUND else ""
        raise Problem(refused.code, refused.detail + hint) from None
    return Deletion(plan.resource, False, plan.contents, plan.obstacles, plan.is_running, plan.confirmation)


def _list_names(state: State, kind: str) -> Iterable[str]:
    if kind == "config":
        return resolve_config_filter(state, "")
    return state.projects() if kind == "project" else state.templates()


async def _purge_remaining_rows(call: RequestContext, config: str) -> None:
    deadline_s = call.services.monotonic_s() + MAX_PURGE_S
    is_purging = True
    # The config is already deleted, so a failover must not be reported as a failure of the request.
    with suppress(ReplicaError):
        while is_purging and call.services.monotonic_s() < deadline_s:
            is_purging = (await commit_command(call, PurgeConfig(config))).result
