"""Routes that list, create, change, pause and resume game configs."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from msgspec.structs import replace

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, READ
from ringrift_cluster.api.older_clients import hide_later_overrides, read_client_level
from ringrift_cluster.api.reads import read_state, read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command, commit_deduplicated
from ringrift_cluster.controllers.training.first_model import INITIAL_PARAMS, read_first_model_params
from ringrift_cluster.diagnostics.growth import build_network_view
from ringrift_cluster.diagnostics.size_limits import describe_size_limits
from ringrift_cluster.diagnostics.size_reasons import describe_size_reasons
from ringrift_cluster.diagnostics.stored_games import describe_stored_games
from ringrift_cluster.operations.configs import config_changes, config_limits
from ringrift_cluster.operations.configs.config_parameters import (
    ConfigParameters,
    compute_scheduled_values,
    is_job_parameter,
    list_changed_requirements,
)
from ringrift_cluster.operations.configs.config_sizes import format_automatic_sizes
from ringrift_cluster.operations.lookups import build_unknown_config_error
from ringrift_cluster.operations.models.model_rows import build_head_view
from ringrift_cluster.projects.manifest_schema import describe_config_field
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.configs import (
    LIMIT_NAMES,
    ChangedValue,
    ConfigChange,
    ConfigChanged,
    ConfigList,
    ConfigParameter,
    ConfigPause,
    ConfigResumption,
    ConfigView,
    NewConfig,
)
from ringrift_cluster.protocol.problems import Problem
from statemachine import queries
from statemachine.commands.configs import PauseConfig, ResumeConfig
from statemachine.errors import Code
from statemachine.origins import is_pipeline_item
from statemachine.replica import Consistency
from statemachine.schema.configs import ConfigControl
from statemachine.state import State

router = Router("configs")

_LATEST = View(consistency=Consistency.LINEARIZABLE)
#: How often a change is applied to a newer version of the setting before the conflict is reported.
MAX_CHANGE_ATTEMPTS = 8


@router.get("/configs", dependencies=[READ])
async def list_configs(call: RequestContext, query: View) -> ConfigList:
    """List the configs with their pauses and limits.

    `GET /overview` has their champions, ratings and current activity.
    """

    def read_view(state: State, key: str) -> ConfigView | None:
        return _build_config_view(state, key, call) if state.config(key) else None

    views = await read_state_per_key(call, lambda state: [*state.configs()], read_view, query)
    return ConfigList([view for view in views if view is not None])


@router.get("/configs/{name:any}", dependencies=[READ])
async def get_config(call: RequestContext, name: str, query: View) -> ConfigView:
    """Get a config with its pause, its limits and the values that can be set."""
    view = await read_state(call, lambda state: _build_view_with_parameters(state, name, call), query)
    # The first description reads source files, which must not happen while the state is being read.
    parameters = [replace(entry, field_meaning=describe_config_field(entry.path)) for entry in view.parameters]
    return replace(view, parameters=parameters)


def _build_view_with_parameters(state: State, name: str, call: RequestContext) -> ConfigView:
    view = _build_config_view(state, name, call)
    config = state.configs()[name]
    parameters = ConfigParameters(state, replace(state.stored_configs[name], enabled=view.enabled))
    champion = queries.champion_digest(state, name)
    first_model_params = read_first_model_params(state, champion, config)
    scheduled_values = compute_scheduled_values(state, name, config)
    values = parameters.values | {path: text for path, text in scheduled_values.items() if parameters.is_unset(path)}
    overridden_paths = _list_overridden_paths(view.overrides, values, list_changed_requirements(state, config))
    automatic_values = format_automatic_sizes(state, name, config)
    limit_texts = describe_size_limits(state, name, config)
    reasons = describe_size_reasons(state, name, config)
    entries = [
        ConfigParameter(
            name=parameters.find_shortest_name(path),
            path=path,
            value=value,
            text=parameters.texts.get(path, value),
            is_job_parameter=is_job_parameter(path),
            is_overridden=path in overridden_paths,
            is_fixed=bool(champion) and path.startswith(INITIAL_PARAMS),
            first_model_text=first_model_params.get(path),
            scheduled_text=scheduled_values.get(path),
            automatic_text=automatic_values.get(path),
            limit_text=limit_texts.get(path, ""),
            automatic_reason=reasons.get(path, "follows the search depth") if path in automatic_values else "",
            meaning=declaration.meaning if declaration else "",
            allowed_values=declaration.allowed_values if declaration else "",
        )
        for (path, value), declaration in zip(values.items(), map(parameters.find_declaration, values), strict=True)
    ]
    return replace(view, parameters=entries, stored_games=describe_stored_games(state, name))


def _list_overridden_paths(
    overrides: Collection[str], paths: Collection[str], changed_requirements: set[str]
) -> set[str]:
    """Return the paths to mark as set individually.

    A stage's requirements are recorded as a whole. Those that differ from its template are marked. If none differs, all
    are marked, because the override still keeps them from following the project.
    """
    overridden_paths = set(overrides)
    for override in overrides:
        requirements = {path for path in paths if path.rpartition(".")[0] == override}
        overridden_paths |= (requirements & changed_requirements) or requirements
    return overridden_paths


def _build_config_view(state: State, key: str, call: RequestContext) -> ConfigView:
    """Return a config without its parameters. Raises Problem if it does not exist."""
    config = state.config(key)
    if config is None:
        raise build_unknown_config_error(key, state.configs())
    root = state.index.root_config(key)
    setting = state.settings[f"config/{root}"]
    control = state.config_controls.get(root) or ConfigControl(root)
    template = state.template(config.gate.stage.template)
    jobs = (state.jobs[name] for names in state.index.live_jobs.values() for name in names)
    # A pause and a growth attempt are both implemented by disabling the settings in effect.
    stored_config = config
    if control.paused or key in state.index.growth_parents:
        stored_config = config_changes.decode_config(root, setting.value)
    own_jobs = (job for job in jobs if key in (job.config, state.index.root_config(job.config)))
    if overrides := config_changes.list_overrides(state, key):
        overrides = hide_later_overrides(overrides, setting.value, read_client_level(call))
    return ConfigView(
        config=key,
        parent=root if root != key else "",
        project=template.project if template else "",
        version=setting.version,
        enabled=stored_config.enabled,
        paused=control.paused,
        pause_reason=control.reason,
        paused_by=control.by,
        paused_at_ms=control.paused_at_ms,
        limits=config_limits.list_limits(state, root),
        currency=state.billing.currency,
        running_jobs=sum(is_pipeline_item(state.work[job.work]) for job in own_jobs if not job.replaced),
        overrides=overrides,
        follows_project=root == key and config_changes.follows_project(state, key),
        clock_ms=state.now_ms,
        warnings=call.services.extensions.check_config(config),
        network=build_network_view(state, key),
        head=build_head_view(state, key),
    )


async def _build_response(
    call: RequestContext, key: str, values: list[ChangedValue], warnings: list[str], *, changed: bool
) -> ConfigChanged:
    view = await read_state(call, partial(_build_config_view, key=key, call=call), _LATEST)
    return ConfigChanged(config=view, changed=changed, values=values, warnings=warnings)


async def _build_change_response(
    call: RequestContext, key: str, change: config_changes.PreparedChange, *, changed: bool
) -> ConfigChanged:
    """Return the result of a change, whose warnings include those about the resulting config."""
    response = await _build_response(call, key, change.values, change.warnings, changed=changed)
    return replace(response, warnings=[*response.warnings, *response.config.warnings])


@router.post("/configs/create", dependencies=[ADMIN])
async def create_config(call: RequestContext, body: NewConfig) -> ConfigChanged:
    """Create a config, as a copy of another or from a complete setting. Its training starts immediately."""
    change = await read_state(call, partial(config_changes.prepare_creation, body=body), _LATEST)
    try:
        await commit_deduplicated(call, change.command, body.request_id)
    except Problem as problem:
        exists = await read_state(call, lambda state: body.config in state.configs(), _LATEST)
        if problem.code == Code.CONFLICT and exists:
            raise Problem(Code.CONFLICT, f"the config {body.config} already exists; choose another name") from None
        raise
    return await _build_change_response(call, body.config, change, changed=True)


@router.post("/configs/set", dependencies=[ADMIN])
async def set_config_values(call: RequestContext, body: ConfigChange) -> ConfigChanged:
    """Set parameters, fields or limits of a config by name.

    A name can omit any leading parts of its path. An unknown or ambiguous name is refused with the candidates, and
    nothing changes. Concurrent changes of other values are preserved.
    """
    attempts_left = MAX_CHANGE_ATTEMPTS if body.expected_version < 0 else 1
    while True:
        change = await read_state(call, partial(config_changes.prepare_change, body=body), _LATEST)
        attempts_left -= 1
        try:
            await commit_deduplicated(call, change.command, body.request_id)
        except Problem as problem:
            if problem.code != Code.CONFLICT or not attempts_left:
                raise
        else:
            # A limit starts counting again even if its amount is the same.
            changed = any(
                value.old != value.new or (value.new and value.path in LIMIT_NAMES.values()) for value in change.values
            )
            return await _build_change_response(call, body.config, change, changed=changed)


@router.post("/configs/pause", dependencies=[ADMIN])
async def pause_config(call: RequestContext, body: ConfigPause) -> ConfigChanged:
    """Pause the training pipeline of a config and of its branches.

    Running jobs finish, and the pipeline's queued items wait. Tests, tournaments and the items of users still run.
    """
    await read_state(call, partial(_require_training_pipeline, key=body.config), _LATEST)
    outcome = await commit_deduplicated(call, PauseConfig(body.config, body.reason, body.by), body.request_id)
    return await _build_response(call, body.config, [], [], changed=outcome.result["changed"])


def _require_training_pipeline(state: State, key: str) -> None:
    config_changes.require_config_setting(state, key)
    if state.configs()[key].evaluation_only:
        raise Problem(Code.INVALID, f"{key} only plays tests, so it has no training pipeline to pause or resume")


@router.post("/configs/resume", dependencies=[ADMIN])
async def resume_config(call: RequestContext, body: ConfigResumption) -> ConfigChanged:
    """Resume a config, and enable it if it is disabled.

    The limits that the config has reached are removed. Its other limits keep their remaining amounts.
    """
    key = body.config
    limits, other_values = config_limits.split_limits_from_values(body.limits)
    if other_values:
        raise Problem(Code.INVALID, f"unknown limit {min(other_values)!r}; expected {', '.join(LIMIT_NAMES.values())}")

    def prepare(state: State) -> tuple[ConfigView, list[ChangedValue], list[str]]:
        _require_training_pipeline(state, key)
        warnings = config_limits.check_limits(state, key, limits)
        if state.cluster.paused:
            warnings.append("no job starts while the whole cluster is paused; run `ringrift-node resume`")
        values = config_limits.describe_limit_changes(state, key, limits, is_resuming=True)
        return _build_config_view(state, key, call), values, warnings

    view, values, warnings = await read_state(call, prepare, _LATEST)
    await commit_deduplicated(call, ResumeConfig(key, limits, body.by), body.request_id)
    if not view.enabled:
        request = ConfigChange(config=key, values={"enabled": True}, by=body.by)
        change = await read_state(call, partial(config_changes.prepare_change, body=request), _LATEST)
        await commit_command(call, change.command)
        values += change.values
    return await _build_response(call, key, values, warnings, changed=view.paused or not view.enabled)
