"""The transitions that delete a config, project, template or sweep."""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from statemachine.cluster.tombstones import SWEEP_RESOURCE_PREFIX, list_config_tombstones
from statemachine.commands.deletions import DeleteResource, PurgeConfig
from statemachine.deletion import config_rows, configs, programs, sweeps
from statemachine.deletion.config_rows import ConfigRows
from statemachine.deletion.plans import CONFIRMATION_TTL_MS, DeletionPlan
from statemachine.errors import Code, Refused
from statemachine.feature_levels import KEPT_RESULTS
from statemachine.nodes.rental_use import map_rented_nodes_to_last_use
from statemachine.schema.deletions import Tombstone
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn

#: Maximum number of obstacles that an error message lists.
MAX_LISTED_OBSTACLES = 3
#: Maximum number of digits of the time in a confirmation code.
_MAX_TIME_DIGITS = 18


def plan_deletion(state: State, resource: str, *, stop: bool = False) -> DeletionPlan:
    """Return the plan to delete a resource now. Raises Refused if the resource does not exist."""
    return _plan_with_rows(state, resource, stop=stop, at_ms=state.now_ms)[0]


def _plan_with_rows(state: State, resource: str, *, stop: bool, at_ms: int) -> tuple[DeletionPlan, ConfigRows | None]:
    kind, _, name = resource.partition("/")
    if kind == "config" and name:
        rows = config_rows.collect_config_rows(state, name)
        return configs.plan_config_deletion(state, rows, stop=stop, at_ms=at_ms), rows
    if kind == "project":
        return programs.plan_project_deletion(state, name, at_ms), None
    if kind == "template":
        return programs.plan_template_deletion(state, name, at_ms), None
    if kind == "sweep" and state.cluster.supports(KEPT_RESULTS):
        return sweeps.plan_sweep_deletion(state, name, at_ms), None
    if kind == "sweep":
        raise Refused(
            Code.INVALID,
            f"cannot delete the sweep {name!r} at feature level {state.cluster.feature_level}; upgrade all nodes first",
        )
    raise Refused(
        Code.INVALID, f"cannot delete {resource!r}; expected config/NAME, project/NAME, template/NAME or sweep/NAME"
    )


def _describe_obstacles(plan: DeletionPlan) -> str:
    listed = [f"{obstacle.reason} (run `{obstacle.command}`)" for obstacle in plan.obstacles[:MAX_LISTED_OBSTACLES]]
    if omitted_count := len(plan.obstacles) - len(listed):
        listed.append(f"and {omitted_count} more")
    return "; ".join(listed)


@handles(DeleteResource)
def delete_resource(txn: Txn, cmd: DeleteResource) -> dict[str, object]:
    """Delete a resource. Return what was deleted, and whether `PurgeConfig` or `PurgeSweep` must follow."""
    time_text = cmd.confirmation.partition("-")[0][:_MAX_TIME_DIGITS]
    planned_at_ms = int(time_text) if time_text.isascii() and time_text.isdigit() else 0
    plan, rows = _plan_with_rows(txn.state, cmd.resource, stop=cmd.stop, at_ms=planned_at_ms)
    _refuse_blocked_or_unconfirmed_plan(plan, cmd.confirmation, age_ms=txn.now_ms - planned_at_ms)
    is_purging = False
    if rows is not None:
        rented_use_ms = map_rented_nodes_to_last_use(txn.state)
        for name in rows.names:
            totals = txn.totals.get(name)
            _write_tombstone(txn, f"config/{name}", games=totals.games if totals else 0)
        txn.tombstones.change(cmd.resource, rented_use_ms=rented_use_ms)
        config_rows.delete_config_rows(txn, rows)
        is_purging = _purge_and_update_tombstones(txn, rows.names)
    elif cmd.resource.startswith(SWEEP_RESOURCE_PREFIX):
        is_purging = sweeps.start_sweep_deletion(txn, cmd.resource.removeprefix(SWEEP_RESOURCE_PREFIX))
    for setting in plan.contents.settings:
        txn.settings.delete(setting)
        txn.emit("SettingRemoved", setting)
        if rows is None:
            _write_tombstone(txn, setting)
    txn.emit("ResourceDeleted", cmd.resource, models=str(plan.contents.models), files=str(plan.contents.files))
    return {"contents": msgspec.to_builtins(plan.contents), "is_purging": is_purging}


def _refuse_blocked_or_unconfirmed_plan(plan: DeletionPlan, confirmation: str, age_ms: int) -> None:
    failure = f"cannot delete {plan.resource.replace('/', ' ', 1)}"
    if plan.obstacles:
        raise Refused(Code.CONFLICT, f"{failure}: {_describe_obstacles(plan)}")
    if confirmation != plan.confirmation:
        raise Refused(
            Code.CONFLICT,
            f"{failure}: it has changed since it was listed, or the confirmation {confirmation!r} is for another "
            "deletion; list it again",
        )
    if not 0 <= age_ms <= CONFIRMATION_TTL_MS:
        raise Refused(Code.CONFLICT, f"{failure}: the confirmation has expired; list it again")


def _write_tombstone(txn: Txn, resource: str, games: int = 0) -> None:
    previous = txn.tombstones.get(resource) or Tombstone(resource, count=0, seq=0, fence=0)
    tombstone = Tombstone(resource, previous.count + 1, txn.next_seq(), txn.fence, previous.games + games)
    txn.tombstones.put(resource, tombstone)


def list_configs_being_purged(state: State) -> list[str]:
    return [name for name, tombstone in list_config_tombstones(state).items() if tombstone.is_purging]


@handles(PurgeConfig)
def purge_deleted_config(txn: Txn, cmd: PurgeConfig) -> bool:
    """Delete a batch of the rows of a deleted config and its branches. Return whether any remain."""
    names = [name for name in list_configs_being_purged(txn.state) if f"{name}.".startswith(f"{cmd.config}.")]
    if not names:
        return False
    config_rows.detach_files_that_came_into_use(txn, names)
    return _purge_and_update_tombstones(txn, names)


def _purge_and_update_tombstones(txn: Txn, names: Collection[str]) -> bool:
    """Delete a batch of rows, and return whether any remain. All names stay reserved until none do."""
    is_purging = config_rows.purge_next_batch(txn, frozenset(names))
    for name in names:
        txn.tombstones.change(f"config/{name}", is_purging=is_purging)
    return is_purging
