"""Formats the pause, the limits and the changes of a game config."""

from __future__ import annotations

from collections.abc import Iterator

from executors.text.plurals import format_count
from ringrift_cluster.cli.render.format import format_age, format_duration, shorten_digest
from ringrift_cluster.cli.render.styles import mark_verbatim
from ringrift_cluster.cli.render.unit_fields import format_config_text
from ringrift_cluster.protocol.configs import (
    ChangedValue,
    ConfigChanged,
    ConfigLimit,
    ConfigParameter,
    ConfigView,
    HeadView,
)
from statemachine.clock import ClockGap, ClusterClock
from statemachine.commands.configs import LimitKind


def format_limit(limit: ConfigLimit, currency: str) -> str:
    """Format what remains of a limit, such as `3 of 10 generations left`."""
    if limit.kind is LimitKind.GENERATIONS:
        remaining, amount = f"{limit.remaining:,.0f}", format_count(limit.amount, "generation")
    elif limit.kind is LimitKind.DURATION:
        remaining, amount = format_duration(limit.remaining), format_duration(limit.amount)
    else:
        remaining, amount = f"{limit.remaining / 100:,.2f}", f"{limit.amount / 100:,.2f} {currency}"
    return f"{remaining} of {amount} left" if limit.remaining else f"{amount} reached"


def format_limits(config: ConfigView) -> str:
    return ", ".join(format_limit(limit, config.currency) for limit in config.limits)


def format_head(head: HeadView | None) -> str:
    if head is None:
        return ""
    state = f" with the state {shorten_digest(head.state)}" if head.state else ""
    return f"training continues from {head.name}{state}"


def format_pause(config: ConfigView, gaps: tuple[ClockGap, ...] = ()) -> str:
    """Say when, by whom and why a config was paused."""
    author = f" by {config.paused_by}" if config.paused_by else ""
    reason = f": {config.pause_reason}" if config.pause_reason else ""
    age = format_age(config.paused_at_ms, ClusterClock(config.clock_ms, gaps))
    return f"paused {age}".removesuffix(" now").strip() + author + reason


def format_parameter_value(parameter: ConfigParameter) -> str:
    """Format the value that is in effect, which may come from a schedule or from the first model."""
    if parameter.scheduled_text is not None:
        return f"{parameter.scheduled_text} (scheduled)"
    if parameter.is_fixed and parameter.first_model_text is None:
        return f"{parameter.text} (for new networks)"
    if parameter.first_model_text not in (None, parameter.text):
        return f"{parameter.first_model_text} ({parameter.text} for new networks)"
    if parameter.automatic_text is not None:
        return f"{parameter.automatic_text} (automatic)"
    return parameter.text + " (set)" * parameter.is_overridden


def format_changed_values(result: ConfigChanged) -> Iterator[str]:
    """Yield a line for each old and new value, and for each warning."""
    yield from (mark_verbatim(f"  {_format_changed_value(value)}") for value in result.values)
    yield from (f"warning: {warning}" for warning in result.warnings)


def _format_stored_text(path: str, text: str | None) -> str:
    return "none" if text is None else format_config_text(path, text) or '""'


def _format_changed_value(value: ChangedValue) -> str:
    old, new = (_format_stored_text(value.path, text) for text in (value.old, value.new))
    return f"{value.path}: {new} (as before)" if value.old == value.new else f"{value.path}: {old} -> {new}"
