"""Parses and checks the limits at which a config pauses itself."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from executors.text import numbers, units
from executors.text.plurals import format_names
from ringrift_cluster.protocol.configs import LIMIT_NAMES, ChangedValue, ConfigLimit
from ringrift_cluster.protocol.problems import Problem
from statemachine.accounting import prices
from statemachine.accounting.pause_limits import CENT, measure_use
from statemachine.commands.configs import MAX_LIMIT, LimitKind, NewLimit
from statemachine.errors import Code
from statemachine.schema.peers import PeerStatus
from statemachine.state import State

_KINDS_BY_NAME = {name: kind for kind, name in LIMIT_NAMES.items()} | {"pause_after_duration": LimitKind.DURATION}
_EXPECTED_VALUES = {
    LimitKind.GENERATIONS: "a whole number such as 10",
    LimitKind.DURATION: "a duration with a unit, such as 90m or 8h",
    LimitKind.COST: "an amount of money without a currency, such as 25 or 0.50",
}
#: Maximum number of machines that a warning names.
_MAX_NAMED = 3


def split_limits_from_values(values: Mapping[str, Any]) -> tuple[tuple[NewLimit, ...], dict[str, Any]]:
    """Return the limits among the given values, and the other values. Raises Problem."""
    limits: dict[LimitKind, NewLimit] = {}
    other_values = {}
    for name, value in values.items():
        kind = _KINDS_BY_NAME.get(name.replace("-", "_"))
        if kind is None:
            other_values[name] = value
            continue
        if kind in limits:
            raise Problem(Code.INVALID, f"{LIMIT_NAMES[kind]} is given twice; specify it once")
        try:
            limits[kind] = NewLimit(kind, _parse_amount(kind, str(value).strip()))
        except ValueError as error:
            expected = f"expected {_EXPECTED_VALUES[kind]}, or `none` to remove the limit"
            text = f"{name} cannot be {value!r}; {error if isinstance(error, units.AmbiguousUnitError) else expected}"
            raise Problem(Code.INVALID, text) from None
    return tuple(limits.values()), other_values


def _parse_amount(kind: LimitKind, text: str) -> int:
    """Parse a limit as generations, milliseconds or cents. 0 stands for no limit. Raises ValueError."""
    if text.lower() in ("0", "none", "null", "off"):
        return 0
    amount = units.parse_duration_ms(text) if kind is LimitKind.DURATION else float(numbers.parse_finite_number(text))
    if kind is LimitKind.COST:
        amount *= 100
    if not 1 <= amount <= MAX_LIMIT or (kind is LimitKind.GENERATIONS and amount % 1):
        raise ValueError(text)
    return round(amount)


def check_limits(state: State, key: str, limits: tuple[NewLimit, ...]) -> list[str]:
    """Return warnings about new limits. Raises Problem for a limit that could never be reached."""
    kinds = {limit.kind for limit in limits if limit.amount}
    config = state.config(key)
    if kinds and config is not None and config.evaluation_only:
        raise Problem(Code.INVALID, f"{key} only plays tests, so it has no training pipeline to limit")
    warnings = _check_prices(state) if LimitKind.COST in kinds else []
    if kinds and not state.controller("pause_limits").enabled:
        warnings.append("no limit takes effect while the setting controller/pause_limits has enabled=false")
    return warnings


def _check_prices(state: State) -> list[str]:
    workers = [
        name for name, peer in state.peers.items() if peer.status is not PeerStatus.DEAD and peer.facts.cpu_slots
    ]
    unpriced_nodes = sorted(name for name in workers if prices.current_price_microcents(state, name) is None)
    example_node = unpriced_nodes[0] if unpriced_nodes else "NODE"
    advice = f"set a price with `ringrift-node settings change machine/{example_node} price_per_hour=0.50`"
    if len(unpriced_nodes) == len(workers) and not state.autoscaling.enabled:
        raise Problem(Code.INVALID, f"a cost limit would never be reached, because no node has a price; {advice}")
    if not unpriced_nodes:
        return []
    return [f"jobs on nodes without a price ({format_names(unpriced_nodes, _MAX_NAMED)}) are not counted; {advice}"]


def list_limits(state: State, key: str) -> list[ConfigLimit]:
    """Return a config's limits and how much of each it has used."""
    control = state.config_controls.get(key)
    if control is None:
        return []
    views = []
    for limit in control.limits:
        unit = CENT if limit.kind is LimitKind.COST else 1
        used = measure_use(state, control, limit, state.now_ms)
        views.append(ConfigLimit(limit.kind, limit.amount // unit, used / unit, max(limit.amount - used, 0) / unit))
    return views


def describe_limit_changes(
    state: State, key: str, limits: tuple[NewLimit, ...], *, is_resuming: bool = False
) -> list[ChangedValue]:
    """Return the old and new amounts of the limits that a command sets, and of those that a resumption removes."""
    old_limits = list_limits(state, key)
    old_amounts = {limit.kind: limit.amount for limit in old_limits}
    new_amounts = {}
    if is_resuming and key in state.paused_configs:
        new_amounts = {limit.kind: 0 for limit in old_limits if not limit.remaining}
    new_amounts |= {limit.kind: limit.amount for limit in limits}
    return [
        ChangedValue(LIMIT_NAMES[kind], _format_amount(kind, old_amounts.get(kind, 0)), _format_amount(kind, amount))
        for kind, amount in new_amounts.items()
    ]


def _format_amount(kind: LimitKind, amount: int) -> str | None:
    if not amount:
        return None
    if kind is LimitKind.DURATION:
        return units.format_exact_duration(amount)
    return f"{amount / 100:.2f}" if kind is LimitKind.COST else str(amount)
