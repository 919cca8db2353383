"""Transitions that pause, resume, limit and change a game config.

A limit counts from the moment at which it is set. It stays in the row while the config is paused, so that users can see
it, and `ResumeConfig` removes it if it has been reached. A limit therefore pauses its config exactly once.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from statemachine.accounting.pause_limits import CENT, list_reached_limits, measure_total
from statemachine.cluster.active_time import update_active_time
from statemachine.cluster.control import change_setting
from statemachine.cluster.outside_changes import name_changed_experiments
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.configs import (
    ChangeConfig,
    LimitKind,
    NewLimit,
    PauseConfig,
    PauseConfigAtLimit,
    ResizeConfig,
    ResumeConfig,
)
from statemachine.errors import Code, Refused
from statemachine.origins import is_pipeline_item
from statemachine.schema.configs import ConfigControl, ConfigSizes, PauseLimit
from statemachine.transitions import handles
from statemachine.txn import Txn


def _require_control(txn: Txn, key: str) -> ConfigControl:
    """Return a config's row, or a new one. Refuse the command unless the config has a setting of its own."""
    txn.settings.require(f"config/{key}")
    return txn.config_controls.get(key) or update_active_time(txn, ConfigControl(key))


@handles(PauseConfig)
def pause_config(txn: Txn, cmd: PauseConfig) -> dict[str, bool]:
    control = _require_control(txn, cmd.config)
    if not control.paused:
        _mark_paused(txn, control, cmd.reason, by=cmd.by)
    return {"changed": not control.paused}


@handles(PauseConfigAtLimit)
def pause_config_at_limit(txn: Txn, cmd: PauseConfigAtLimit) -> bool:
    control = txn.config_controls.get(cmd.config) or ConfigControl(cmd.config)
    reached_kinds = [limit.kind for limit in list_reached_limits(txn.state, control, txn.now_ms)]
    if control.paused or cmd.limit not in reached_kinds:
        raise Refused(Code.CONFLICT, f"{cmd.config} is already paused, or has not reached a {cmd.limit} limit")
    _mark_paused(txn, control, f"{cmd.limit} limit reached", limit=cmd.limit.value)
    return True


def _mark_paused(txn: Txn, control: ConfigControl, reason: str, *, by: str = "", limit: str = "") -> None:
    paused_control = replace(control, paused=True, reason=reason, by=by, paused_at_ms=txn.now_ms)
    txn.config_controls.put(control.config, update_active_time(txn, paused_control))
    txn.emit("ConfigPaused", control.config, config=control.config, reason=reason, by=by, limit=limit)


@handles(ResumeConfig)
def resume_config(txn: Txn, cmd: ResumeConfig) -> dict[str, bool]:
    control = _require_control(txn, cmd.config)
    was_paused = control.paused
    if was_paused:
        remaining_limits = _list_unreached_limits(txn, control)
        control = replace(
            control, paused=False, reason="", by="", paused_at_ms=0, resumed_at_ms=txn.now_ms, limits=remaining_limits
        )
        _restart_waiting_times(txn, cmd.config)
        txn.emit("ConfigResumed", cmd.config, config=cmd.config, by=cmd.by)
    txn.config_controls.put(cmd.config, _set_limits(txn, update_active_time(txn, control), cmd.limits, cmd.by))
    return {"changed": was_paused}


def _list_unreached_limits(txn: Txn, control: ConfigControl) -> tuple[PauseLimit, ...]:
    reached_limits = list_reached_limits(txn.state, control, txn.now_ms)
    return tuple(limit for limit in control.limits if limit not in reached_limits)


def _restart_waiting_times(txn: Txn, key: str) -> None:
    """Exclude the pause from the waiting time of the held items, which would otherwise alert and preempt at once."""
    index = txn.state.index
    queues = (group.queue for _, config, group in index.groups() if index.root_config(config) == key)
    for name in sorted(name for queue in queues for _, _, name in queue):
        item = txn.work.require(name)
        if is_pipeline_item(item):
            txn.work.change(name, ready_at_ms=max(item.ready_at_ms, txn.now_ms))


@handles(ChangeConfig)
def change_config(txn: Txn, cmd: ChangeConfig) -> dict[str, object]:
    name = f"config/{cmd.config}"
    if cmd.value:
        change_setting(txn, ChangeSetting(name, cmd.value, cmd.expected_version, cmd.by))
    control = _require_control(txn, cmd.config)
    version = txn.settings.require(name).version
    if cmd.overrides is not None:
        control = replace(control, overrides=dict(sorted(cmd.overrides.items())), tracked_version=version)
    txn.config_controls.put(cmd.config, _set_limits(txn, control, cmd.limits, cmd.by))
    return {"version": version} | name_changed_experiments(txn)


def _set_limits(txn: Txn, control: ConfigControl, new_limits: Iterable[NewLimit], by: str) -> ConfigControl:
    limits = {limit.kind: limit for limit in control.limits}
    for new_limit in new_limits:
        kind = new_limit.kind
        limits.pop(kind, None)
        if new_limit.amount:
            amount = new_limit.amount * (CENT if kind is LimitKind.COST else 1)
            limits[kind] = PauseLimit(kind, amount, measure_total(txn.state, control, kind, txn.now_ms))
        details = {"config": control.config, "limit": kind.value, "amount": str(new_limit.amount), "by": by}
        txn.emit("ConfigLimitChanged", control.config, **details)
    return replace(control, limits=tuple(limits[kind] for kind in LimitKind if kind in limits))


@handles(ResizeConfig)
def resize_config(txn: Txn, cmd: ResizeConfig) -> None:
    config = txn.state.config(cmd.config)
    if config is None or not config.training.is_independent:
        raise Refused(Code.CONFLICT, f"cannot resize {cmd.config}: expected a config with independent pacing")
    initial_values = txn.sizes.require(cmd.config).initial_values if cmd.config in txn.sizes.rows else {}
    txn.sizes.put(cmd.config, ConfigSizes(cmd.config, cmd.sizes, txn.now_ms, initial_values))
