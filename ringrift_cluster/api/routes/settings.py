"""Routes for cluster settings, which are typed values in the replicated state."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

import msgspec
from msgspec import Raw

from executors.engines.learner_checks import describe_invalid_value
from executors.jobs import output_patterns, templates
from executors.text.suggestions import similar_ids_hint
from ringrift_cluster.api import older_clients
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, READ
from ringrift_cluster.api.reads import LATEST, read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.secret_references import refuse_references
from ringrift_cluster.api.writes import commit_deduplicated
from ringrift_cluster.config.prices import normalize_machine_price
from ringrift_cluster.config.ssh_addresses import parse_host_address
from ringrift_cluster.controllers import work_defaults
from ringrift_cluster.operations.cluster.feature_levels import require_feature_level_for_setting
from ringrift_cluster.operations.configs.config_warnings import list_config_warnings
from ringrift_cluster.operations.lookups import decode_stored_setting
from ringrift_cluster.operations.projects import versions
from ringrift_cluster.operations.settings import setting_names, setting_writes
from ringrift_cluster.protocol.base import Outcome, Page, View
from ringrift_cluster.protocol.decoding import decode_untyped_json, decode_written_setting
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.settings import Change, SettingChanged, SettingList, SettingRemoval, SettingView
from ringrift_cluster.protocol.wire import drop_unknown_fields
from ringrift_cluster.protocol.work import explain_unused_gpu_memory
from statemachine import settings as st
from statemachine.commands.cluster import ChangeSetting
from statemachine.errors import Code
from statemachine.feature_levels import NEWEST
from statemachine.replica import Consistency
from statemachine.schema.cluster import Setting
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.types import Needs
from statemachine.versioned_structs import convert_to_feature_level

router = Router("settings")


def build_setting_view(setting: Setting, level: int) -> SettingView:
    """Return the API view of a setting, with defaults filled in for omitted fields.

    Only fields that exist at feature level `level` are included, so that the client can decode the value, and any
    node accepts the value if it is written back.
    """
    decoded = settings_codec.decode_setting_json(setting.name, setting.value)
    value = drop_unknown_fields(settings_codec.encode_all_fields(decoded), type(decoded), level)
    return SettingView(setting.name, Raw(value), setting.version, setting.by, setting.at_ms)


def build_default_setting_view(name: str, level: int, controllers: Collection[str] = ()) -> SettingView | None:
    """Return the default value of a built-in settings group or controller, or None if `name` has no default."""
    group, _, key = name.partition("/")
    if group == "controller" and key in controllers:
        return SettingView(name, Raw(msgspec.json.encode(convert_to_feature_level(st.Controller(), level))), 0, "", 0)
    if name in settings_codec.KEYED or name not in settings_codec.GROUPS:
        return None
    default = convert_to_feature_level(settings_codec.GROUPS[name](), level)
    return SettingView(name, Raw(msgspec.json.encode(default)), 0, "", 0)


@router.get("/settings", dependencies=[READ])
async def list_settings(call: RequestContext, query: Page) -> SettingList:
    """List all cluster settings."""

    def read_settings_and_level(state: State) -> tuple[list[Setting], int]:
        return [setting for _, setting in sorted(state.settings.items())], state.cluster.feature_level

    stored_settings, cluster_level = await read_state(call, read_settings_and_level, query)
    level = min(cluster_level, older_clients.read_client_level(call))
    stored_names = {setting.name for setting in stored_settings}
    defaults = [
        default
        for name in settings_codec.GROUPS
        if name not in stored_names and (default := build_default_setting_view(name, level))
    ]
    return SettingList([*defaults, *(build_setting_view(setting, level) for setting in stored_settings)])


@router.get("/settings/{name:any}", dependencies=[READ])
async def get_setting(call: RequestContext, name: str, query: View) -> SettingView:
    """Get a cluster setting."""
    controllers = call.services.extensions.all_policies
    client_level = older_clients.read_client_level(call)
    return await read_state(call, lambda state: _require_setting_view(state, name, controllers, client_level), query)


def _require_setting_view(state: State, name: str, controllers: Collection[str], client_level: int) -> SettingView:
    setting, level = state.settings.get(name), min(state.cluster.feature_level, client_level)
    if setting is not None:
        return build_setting_view(setting, level)
    view = build_default_setting_view(name, level, controllers)
    if view is None:
        group = name.partition("/")[0]
        if group == "config" and (branch := state.branches.get(name.removeprefix("config/"))) is not None:
            parent = branch.spec.parent
            raise Problem(
                Code.NOT_FOUND,
                f"{branch.branch} is an experiment branch and inherits the settings of config/{parent}; "
                f"run `ringrift-node branch show {parent} {branch.spec.group}` to see its overrides",
            )
        valid_names, groups = settings_codec.describe_setting_names(NEWEST), settings_codec.GROUPS
        suggestion = (
            ""
            if name in groups
            else similar_ids_hint(name, [*groups, *(f"controller/{key}" for key in controllers), *state.settings])
        )
        raise Problem(Code.NOT_FOUND, f"unknown setting {name!r}{suggestion}; valid setting names are {valid_names}")
    return view


@router.put("/settings/{name:any}", dependencies=[ADMIN])
async def change_setting(call: RequestContext, name: str, body: Change) -> SettingChanged:
    """Change a cluster setting.

    The value is validated before it is committed. An invalid value is rejected and changes nothing. The value replaces
    the stored one, so an omitted field returns to its default.

    A duration or size can be text with a unit, such as `"8h"`. A number must be in the field's range, unless it is the
    stored number.

    In a config with independent pacing, each size that differs from the stored value becomes fixed, unless the request
    also changes `training.fixed_sizes`. The authors `adopt` and `bootstrap` are reserved for the registration of
    projects and for initial settings, which fix no sizes in this way.
    """
    if reason := setting_names.explain_misspelled_name(name, call.services.extensions.all_policies):
        stored = await read_state(call, lambda state: name in state.settings)
        cleanup = f"; `ringrift-node settings remove {name}` removes the stored setting" if stored else ""
        raise Problem(Code.INVALID, reason + cleanup)
    stored_value = await read_state(call, lambda state: decode_stored_setting(state, name))
    try:
        text = await older_clients.restore_hidden_fields(call, name, bytes(body.value).decode())
        decoded = decode_written_setting(name, _normalize_machine_price_in_json(name, text), stored_value)
    except ValueError as error:
        raise Problem(Code.INVALID, str(error)) from None
    # A comparison with an outdated config would fix sizes that this request does not change.
    view = View(consistency=Consistency.LINEARIZABLE if isinstance(decoded, GameConfig) else Consistency.LOCAL)
    write = await read_state(call, lambda state: setting_writes.prepare_write(state, name, decoded, body), view)
    decoded = write.value
    if reason := await read_state(
        call, lambda state: setting_names.explain_misspelled_work_or_file_type(state, name, decoded)
    ):
        raise Problem(Code.INVALID, f"setting {name}: {reason}")
    # The state machine validates a template's fields, but only the executor code can check that it is runnable.
    if isinstance(decoded, st.Autoscaling):
        refuse_references(f"setting {name}: provider", decoded.provider)
    if isinstance(decoded, Template):
        refuse_references(f"setting {name}: env", decoded.env.values())
        errors = templates.find_template_errors(decoded) or await asyncio.to_thread(
            output_patterns.describe_slow_regexes, decoded
        )
        if errors:
            raise Problem(Code.INVALID, f"setting {name}: {'; '.join(errors)}")
        stored_needs = stored_value.needs if isinstance(stored_value, Template) else None
        is_vram_changed = (decoded.needs or Needs()).vram_bytes != (stored_needs or Needs()).vram_bytes
        if is_vram_changed and (reason := explain_unused_gpu_memory(decoded.needs)):
            raise Problem(Code.INVALID, f"setting {name}: {reason}")
        if reason := describe_invalid_value(decoded.argv, decoded.defaults):
            raise Problem(Code.INVALID, f"setting {name}: the default of {reason}")
    if isinstance(decoded, st.Host):
        try:
            parse_host_address(decoded)
        except ValueError as error:
            raise Problem(Code.INVALID, f"setting {name}: {error}") from None
    warnings: list[str] = []
    if isinstance(decoded, GameConfig):
        config = decoded
        key = name.partition("/")[2]

        def describe_invalid_params(state: State) -> str:
            return work_defaults.describe_invalid_stage_params(state, config, state.stored_configs.get(key))

        if reason := await read_state(call, describe_invalid_params):
            raise Problem(Code.INVALID, f"setting {name}: {reason}")
        warnings = await read_state(call, lambda state: list_config_warnings(state, key, config))
        warnings += call.services.extensions.check_config(config)
    if isinstance(decoded, ProjectVersions):
        project, project_versions = name.partition("/")[2], decoded
        if reason := await read_state(
            call, lambda state: versions.explain_invalid_version_list_change(state, project, project_versions)
        ):
            raise Problem(Code.INVALID, f"setting {name}: {reason}")
    await read_state(call, lambda state: require_feature_level_for_setting(state, name, decoded), LATEST)
    value = settings_codec.encode(decoded)
    command = ChangeSetting(name=name, value=value, expected_version=body.expected_version, by=body.by)
    outcome = await commit_deduplicated(call, command, body.request_id)
    # A retried request has been compared with its own result, so its differences mean nothing.
    if outcome.result["version"] > write.compared_version:
        warnings += write.warnings
    return SettingChanged(outcome.result, outcome.index, warnings)


def _normalize_machine_price_in_json(name: str, text: str) -> str:
    """Return a setting's JSON with a machine's price in the stored form. Raises ValueError."""
    if not name.startswith("machine/") or not isinstance(value := decode_untyped_json(text.encode()), dict):
        return text
    try:
        return msgspec.json.encode(normalize_machine_price(value)).decode()
    except ValueError as error:
        raise ValueError(f"setting {name}: {error}") from None


@router.post("/settings/remove", dependencies=[ADMIN])
async def remove_setting(call: RequestContext, body: SettingRemoval) -> Outcome:
    """Remove a controller's setting.

    The controller then runs with its defaults. This route can also remove a misspelled controller name.
    """
    name = body.name
    group, _, key = name.partition("/")
    if group in ("config", "project", "template") and key:
        raise Problem(Code.INVALID, f"cannot remove {name!r} alone; run `ringrift-node {group}s delete {key}`")
    if not name.startswith("controller/"):
        message = (
            f"cannot remove {name!r}: only controller/NAME settings can be removed; change it or set enabled=false"
        )
        raise Problem(Code.INVALID, f"{message}; to remove a machine, use `ringrift-node fleet remove`")
    stored = await read_state(call, lambda state: name in state.settings)
    controllers = call.services.extensions.all_policies
    if not stored and (reason := setting_names.explain_misspelled_name(name, controllers)):
        raise Problem(Code.NOT_FOUND, reason)
    return await commit_deduplicated(call, ChangeSetting(name=name, value="", by=body.by), body.request_id)
