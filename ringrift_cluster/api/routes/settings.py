"""Routes for cluster settings, which are typed values in the replicated state, and for their secret values."""

from __future__ import annotations

import asyncio
from functools import partial

from executors.jobs.output_patterns import describe_slow_regexes
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, READ
from ringrift_cluster.api.older_clients import read_client_level, read_writer_level
from ringrift_cluster.api.reads import LATEST, read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_deduplicated
from ringrift_cluster.operations.experiments.changed_experiments import list_experiment_warnings
from ringrift_cluster.operations.permissions.authorization import authorize_secret_read
from ringrift_cluster.operations.settings.setting_views import build_setting_list, require_setting_view
from ringrift_cluster.operations.settings.setting_writes import plan_removal, prepare_write
from ringrift_cluster.protocol.base import Outcome, Page, View
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.secrets import SecretRequest, SecretValues
from ringrift_cluster.protocol.settings import Change, SettingChanged, SettingList, SettingRemoval, SettingView
from statemachine.errors import Code
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template

router = Router("settings")

#: How long a voter waits for the entry that the caller has already received from another voter.
CATCH_UP_WAIT_S = 2.0


@router.get("/settings", dependencies=[READ])
async def list_settings(call: RequestContext, query: Page) -> SettingList:
    """List all cluster settings."""
    return await read_state(call, partial(build_setting_list, client_level=read_client_level(call)), query)


@router.get("/settings/{name:any}", dependencies=[READ])
async def get_setting(call: RequestContext, name: str, query: View) -> SettingView:
    """Get a cluster setting."""
    controllers = call.services.extensions.all_policies
    return await read_state(
        call, lambda state: require_setting_view(state, name, controllers, read_client_level(call)), query
    )


@router.put("/settings/{name:any}", dependencies=[ADMIN])
async def change_setting(call: RequestContext, name: str, body: Change) -> SettingChanged:
    """Change a cluster setting.

    The value is validated before it is committed. An invalid value is rejected and changes nothing. The value replaces
    the stored one, so an omitted field returns to its default. Without the header `Ringrift-Feature-Level`, the fields
    that a script may predate keep their values instead: `stdio`, `replace_jobs`, `selfplay.max_simulations`,
    `gate.mature_games`, `pipeline_items`, `expire_details`, and those that later releases add.

    A duration or size can be text with a unit, such as `"8h"`. A number must be in the field's range, unless it is the
    stored number.

    In a config with independent pacing, each size that differs from the stored value becomes fixed, unless the request
    also changes `training.fixed_sizes`. The authors `adopt` and `bootstrap` are reserved for the registration of
    projects and for initial settings, which fix no sizes in this way.
    """
    extensions, level = call.services.extensions, read_writer_level(call)
    write = await read_state(
        call, lambda state: prepare_write(state, name, body, extensions.all_policies, level), LATEST
    )
    if isinstance(write.value, Template) and (errors := await asyncio.to_thread(describe_slow_regexes, write.value)):
        raise Problem(Code.INVALID, f"setting {name}: {'; '.join(errors)}")
    outcome = await commit_deduplicated(call, write.command, body.request_id)
    warnings = write.warnings + (extensions.check_config(write.value) if isinstance(write.value, GameConfig) else [])
    # A retried request has been compared with its own result, so its differences mean nothing.
    if outcome.result["version"] > write.compared_version:
        warnings += write.change_warnings
    return SettingChanged(outcome.result, outcome.index, warnings + list_experiment_warnings(outcome))


@router.write
async def remove_setting(call: RequestContext, body: SettingRemoval) -> Outcome:
    command = await read_state(call, lambda state: plan_removal(state, body, call.services.extensions.all_policies))
    return await commit_deduplicated(call, command, body.request_id)


@router.write
async def read_secret_values(call: RequestContext, body: SecretRequest) -> SecretValues:
    view = View(index=body.index, wait=CATCH_UP_WAIT_S)
    await read_state(call, lambda state: authorize_secret_read(state, call.caller, body.ids), view)
    return SecretValues(await call.services.replica.read_secrets(body.ids))
