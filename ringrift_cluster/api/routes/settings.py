"""Cluster settings: typed values in the replicated log."""

from __future__ import annotations

import asyncio

import msgspec
from fastapi import APIRouter
from msgspec import Raw

from executors.drivers.ssh.address import address_of
from executors.jobs import output_patterns, templates
from executors.text.suggestions import nearest
from ringrift_cluster.api.admission import setting_names, versions
from ringrift_cluster.api.call import Call
from ringrift_cluster.api.dependencies import ADMIN, READ, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.feature_levels import level_sentence
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit_once
from ringrift_cluster.controllers import work_defaults
from ringrift_cluster.controllers.manager import POLICIES
from ringrift_cluster.protocol.base import Outcome, Page, View
from ringrift_cluster.protocol.decoding import decode_setting
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.settings import Change, SettingList, SettingRemoval, SettingView
from statemachine import settings as st
from statemachine.commands.cluster import ChangeSetting
from statemachine.errors import Code
from statemachine.feature_levels import as_known_at, later_field
from statemachine.schema.cluster import Setting
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.projects import ProjectVersions
from statemachine.settings.templates import Template
from statemachine.state import State

router = APIRouter(tags=["settings"], route_class=ApiRoute)


def view_of(row: Setting, level: int) -> SettingView:
    """The setting with the fields that were left out when it was set.

    It has those that releases of the cluster's feature level know, so that it can be written again at any node.
    """
    value = settings_codec.encode_all_fields(as_known_at(settings_codec.decode(row.name, row.value), level)).encode()
    return SettingView(row.name, Raw(value), row.version, row.by, row.at_ms)


def default_of(name: str, level: int) -> SettingView | None:
    """A group or controller that always exists, as it is while nobody has set it."""
    group, _, key = name.partition("/")
    if group == "controller" and key in POLICIES:
        return SettingView(name, Raw(msgspec.json.encode(as_known_at(st.Controller(), level))), 0, "", 0)
    if name in settings_codec.KEYED or name not in settings_codec.groups_at(level):
        return None
    default = as_known_at(settings_codec.GROUPS[name](), level)
    return SettingView(name, Raw(msgspec.json.encode(default)), 0, "", 0)


@router.get("/settings", dependencies=[READ])
async def listing(call: CurrentCall, query: Query[Page]) -> SettingList:
    """All settings."""

    def ask(state: State) -> tuple[list[Setting], int]:
        return [row for _, row in sorted(state.settings.items())], state.cluster.feature_level

    rows, level = await read_state(call, ask, query)
    have = {row.name for row in rows}
    defaults = [found for name in settings_codec.GROUPS if name not in have and (found := default_of(name, level))]
    return SettingList([*defaults, *(view_of(row, level) for row in rows)])


@router.get("/settings/{name:any}", dependencies=[READ])
def show(state: CurrentState, name: str, query: Query[View]) -> SettingView:
    """One setting."""
    row, level = state.settings.get(name), state.cluster.feature_level
    found = view_of(row, level) if row else default_of(name, level)
    if found is None:
        group = name.partition("/")[0]
        if group in settings_codec.GROUPS and (needed := settings_codec.GROUP_LEVELS.get(group, 1)) > level:
            raise Problem(Code.NOT_FOUND, f"the setting {name} {level_sentence(needed, level)}")
        if group == "config" and (branch := state.branches.get(name.removeprefix("config/"))) is not None:
            parent = branch.spec.parent
            raise Problem(
                Code.NOT_FOUND,
                f"{branch.branch} is a branch: it has the settings of config/{parent}, but for what "
                f"`ringrift-node branch show {parent} {branch.spec.group}` shows",
            )
        known, groups = settings_codec.names_at(level), settings_codec.groups_at(level)
        near = (
            ""
            if name in groups
            else nearest(name, [*groups, *(f"controller/{key}" for key in POLICIES), *state.settings])
        )
        raise Problem(Code.NOT_FOUND, f"no setting {name!r} exists{near}; settings are called {known}")
    return found


@router.put("/settings/{name:any}", dependencies=[ADMIN])
async def change(call: CurrentCall, name: str, body: Body[Change]) -> Outcome:
    """Change a setting.

    The value is checked before it is proposed; a bad one changes nothing.
    """
    level, stored = await read_state(call, lambda state: (state.cluster.feature_level, name in state.settings))
    if why := setting_names.name_problem(name, level):
        cleanup = f"; `ringrift-node settings remove {name}` removes the stored setting" if stored else ""
        raise Problem(Code.INVALID, why + cleanup)
    try:
        decoded = decode_setting(name, bytes(body.value).decode())
    except ValueError as error:
        raise Problem(Code.INVALID, str(error)) from None
    if why := await read_state(call, lambda state: setting_names.key_problem(state, name, decoded)):
        raise Problem(Code.INVALID, f"setting {name}: {why}")
    # The state machine checks the fields of a template; whether it can be run is for the executor to say.
    if isinstance(decoded, Template):
        wrong = templates.validate(decoded) or await asyncio.to_thread(output_patterns.slow, decoded)
        if wrong:
            raise Problem(Code.INVALID, f"setting {name}: {'; '.join(wrong)}")
    if isinstance(decoded, st.Host):
        try:
            address_of(decoded)
        except ValueError as error:
            raise Problem(Code.INVALID, f"setting {name}: {error}") from None
    if isinstance(decoded, GameConfig):
        config = decoded
        if why := await read_state(call, lambda state: work_defaults.stage_problem(state, config)):
            raise Problem(Code.INVALID, f"setting {name}: {why}")
    if isinstance(decoded, ProjectVersions):
        project, listed = name.partition("/")[2], decoded
        if why := await read_state(call, lambda state: versions.problem_with(state, project, listed)):
            raise Problem(Code.INVALID, f"setting {name}: {why}")
    await check_level(call, name, decoded)
    value = settings_codec.encode(decoded)
    command = ChangeSetting(name=name, value=value, expected_version=body.expected_version, by=body.by)
    return await commit_once(call, command, body.request_id)


@router.post("/settings/remove", dependencies=[ADMIN])
async def remove(call: CurrentCall, body: Body[SettingRemoval]) -> Outcome:
    """Remove the setting of a controller.

    The controller then runs with its defaults. This also removes a misspelled name that an earlier release stored.
    """
    name = body.name
    if not name.startswith("controller/"):
        text = f"the setting {name!r} cannot be removed, only controller/NAME can; change it or set enabled=false"
        raise Problem(Code.INVALID, f"{text}, and for a machine use `ringrift-node fleet forget`")
    level, stored = await read_state(call, lambda state: (state.cluster.feature_level, name in state.settings))
    if not settings_codec.is_removable(name, level):
        needed = settings_codec.REMOVAL_LEVELS["controller"]
        raise Problem(Code.INVALID, f"removing the setting {name} {level_sentence(needed, level)}")
    if not stored and (why := setting_names.name_problem(name, level)):
        raise Problem(Code.NOT_FOUND, why)
    return await commit_once(call, ChangeSetting(name=name, value="", by=body.by), body.request_id)


async def check_level(call: Call, name: str, value: msgspec.Struct) -> None:
    """Raises Problem when the cluster cannot be told a setting yet."""
    level = await read_state(call, lambda state: state.cluster.feature_level)
    if (needed := settings_codec.level_needed(name, value)) > level:
        field = later_field(value, level)
        what = f"{field} of the setting {name}" if field else f"the setting {name}"
        raise Problem(Code.INVALID, f"{what} {level_sentence(needed, level)}")
