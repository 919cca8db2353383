"""Shows a config with its pause, its limits and the values that can be set."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import NamedTuple

from msgspec.structs import replace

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
from ringrift_cluster.operations.settings.hidden_fields import hide_later_overrides
from ringrift_cluster.protocol.configs import ConfigParameter, ConfigView
from statemachine import queries
from statemachine.origins import is_pipeline_item
from statemachine.schema.configs import ConfigControl
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State


class ViewOptions(NamedTuple):
    #: The newest feature level that the client knows.
    client_level: int
    #: Returns the warnings of the optional features about a config.
    check_config: Callable[[GameConfig], list[str]]


def build_view_with_parameters(state: State, name: str, options: ViewOptions) -> ConfigView:
    view = build_config_view(state, name, options)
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


def build_config_view(state: State, key: str, options: ViewOptions) -> ConfigView:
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
        overrides = hide_later_overrides(overrides, setting.value, options.client_level)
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
        warnings=options.check_config(config),
        network=build_network_view(state, key),
        head=build_head_view(state, key),
    )
