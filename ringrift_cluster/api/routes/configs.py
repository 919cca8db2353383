"""Routes that list, create, change, pause and resume game configs, and the route that lists their projects."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import READ
from ringrift_cluster.api.older_clients import read_client_level
from ringrift_cluster.api.reads import LATEST, read_state, read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command, commit_deduplicated
from ringrift_cluster.operations.configs import config_changes
from ringrift_cluster.operations.configs.config_views import ViewOptions, build_config_view, build_view_with_parameters
from ringrift_cluster.operations.experiments.changed_experiments import list_experiment_warnings
from ringrift_cluster.operations.projects.version_changes import list_projects
from ringrift_cluster.projects.manifest_schema import describe_config_field
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.configs import (
    ConfigChange,
    ConfigChanged,
    ConfigList,
    ConfigPause,
    ConfigResumption,
    ConfigView,
    NewConfig,
)
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.configs import PauseConfig
from statemachine.errors import Code
from statemachine.state import State

router = Router("configs")

#: How often a change is applied to a newer version of the setting before the conflict is reported.
MAX_CHANGE_ATTEMPTS = 8


@router.get("/configs", dependencies=[READ])
async def list_configs(call: RequestContext, query: View) -> ConfigList:
    """List the configs with their pauses and limits.

    `GET /overview` has their champions, ratings and current activity.
    """

    def read_view(state: State, key: str) -> ConfigView | None:
        return build_config_view(state, key, _read_view_options(call)) if state.config(key) else None

    views = await read_state_per_key(call, lambda state: [*state.configs()], read_view, query)
    return ConfigList([view for view in views if view is not None])


@router.get("/configs/{name:any}", dependencies=[READ])
async def get_config(call: RequestContext, name: str, query: View) -> ConfigView:
    """Get a config with its pause, its limits and the values that can be set."""
    view = await read_state(
        call, lambda state: build_view_with_parameters(state, name, _read_view_options(call)), query
    )
    # The first description reads source files, which must not happen while the state is being read.
    parameters = [replace(entry, field_meaning=describe_config_field(entry.path)) for entry in view.parameters]
    return replace(view, parameters=parameters)


def _read_view_options(call: RequestContext) -> ViewOptions:
    return ViewOptions(read_client_level(call), call.services.extensions.check_config)


async def _read_latest_view(call: RequestContext, key: str) -> ConfigView:
    return await read_state(call, lambda state: build_config_view(state, key, _read_view_options(call)), LATEST)


async def _build_change_response(
    call: RequestContext, change: config_changes.PreparedChange, *, changed: bool
) -> ConfigChanged:
    """Return the result of a change, whose warnings include those about the resulting config."""
    view = await _read_latest_view(call, change.command.config)
    return ConfigChanged(config=view, changed=changed, values=change.values, warnings=change.warnings + view.warnings)


@router.write
async def create_config(call: RequestContext, body: NewConfig) -> ConfigChanged:
    change = await read_state(call, partial(config_changes.prepare_creation, body=body), LATEST)
    try:
        await commit_deduplicated(call, change.command, body.request_id)
    except Problem as problem:
        exists = await read_state(call, lambda state: body.config in state.configs(), LATEST)
        if problem.code == Code.CONFLICT and exists:
            raise Problem(Code.CONFLICT, f"the config {body.config} already exists; choose another name") from None
        raise
    return await _build_change_response(call, change, changed=True)


@router.write
async def set_config_values(call: RequestContext, body: ConfigChange) -> ConfigChanged:
    attempts_left = MAX_CHANGE_ATTEMPTS if body.expected_version < 0 else 1
    while True:
        change = await read_state(call, partial(config_changes.prepare_change, body=body), LATEST)
        attempts_left -= 1
        try:
            outcome = await commit_deduplicated(call, change.command, body.request_id)
        except Problem as problem:
            if problem.code != Code.CONFLICT or not attempts_left:
                raise
        else:
            change.warnings.extend(list_experiment_warnings(outcome))
            return await _build_change_response(call, change, changed=change.has_effect)


@router.write
async def pause_config(call: RequestContext, body: ConfigPause) -> ConfigChanged:
    await read_state(call, partial(config_changes.require_training_pipeline, key=body.config), LATEST)
    outcome = await commit_deduplicated(call, PauseConfig(body.config, body.reason, body.by), body.request_id)
    return ConfigChanged(config=await _read_latest_view(call, body.config), changed=outcome.result["changed"])


@router.write
async def resume_config(call: RequestContext, body: ConfigResumption) -> ConfigChanged:
    key = body.config
    command, values, warnings = await read_state(
        call, lambda state: config_changes.prepare_resumption(state, body), LATEST
    )
    view = await read_state(call, partial(build_config_view, key=key, options=_read_view_options(call)))
    await commit_deduplicated(call, command, body.request_id)
    if not view.enabled:
        request = ConfigChange(config=key, values={"enabled": True}, by=body.by)
        change = await read_state(call, partial(config_changes.prepare_change, body=request), LATEST)
        await commit_command(call, change.command)
        values += change.values
    changed = view.paused or not view.enabled
    return ConfigChanged(config=await _read_latest_view(call, key), changed=changed, values=values, warnings=warnings)


projects_router = Router("projects")
projects_router.add_reads({"/projects": list_projects})
