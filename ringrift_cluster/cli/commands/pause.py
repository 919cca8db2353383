"""The commands `pause` and `resume`, for one config or for the whole cluster."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from executors.text.plurals import format_count
from ringrift_cluster.cli.commands.settings import By
from ringrift_cluster.cli.core.clock import fetch_clock
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.option_rules import list_given_parameters
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Config, PauseAfter, PauseAfterGenerations, Reason
from ringrift_cluster.cli.render.configs import (
    format_changed_values,
    format_limits,
    format_pause,
)
from ringrift_cluster.cli.render.output import print_warnings
from ringrift_cluster.protocol.configs import LIMIT_NAMES, ConfigChanged

OptionalConfig = Annotated[str | None, Argument(help="The config. Default: the whole cluster.", names="config")]
PauseAfterCost = Annotated[str | None, Option(help="Pause after spending this much more.", metavar="AMOUNT")]


def collect_limits(generations: str | None, duration: str | None, cost: str | None) -> dict[str, str]:
    """Return the limits that options specify, by name."""
    amounts = zip(LIMIT_NAMES.values(), (generations, duration, cost), strict=True)
    return {name: amount for name, amount in amounts if amount is not None}


def pause_config(
    call: CliContext,
    config: Config,
    reason: Reason = "",
    after_generations: PauseAfterGenerations = None,
    after: PauseAfter = None,
    after_cost: PauseAfterCost = None,
    by: By = "cli",
) -> None:
    """Pause the training of a config, now or at a limit.

    Running jobs finish, and the queued work of the pipeline waits until `resume`. The config's branches pause with it.
    Tests, tournaments and work that you added still run.
    """
    limits = collect_limits(after_generations, after, after_cost)
    if not limits:
        call.emit(call.client.config_pause(config, reason, by=by), lambda result: _format_pause(call, result))
        return
    if reason:
        raise fail("--reason applies only to an immediate pause; a limit is recorded as its own reason.", EXIT_USAGE)
    result = call.client.config_set(config, limits, by=by)
    call.emit(result, _format_new_limits)
    if any(amount.strip() == "0" for amount in limits.values()):
        print_warnings(f"0 removes the limit and does not pause; to pause now, run `ringrift-node pause {config}`")


def resume_config(
    call: CliContext,
    config: Config,
    pause_after_generations: PauseAfterGenerations = None,
    pause_after: PauseAfter = None,
    pause_after_cost: PauseAfterCost = None,
    by: By = "cli",
) -> None:
    """Resume the training of a config.

    A limit that the config has reached is removed. Its other limits keep their remaining amounts.
    """
    limits = collect_limits(pause_after_generations, pause_after, pause_after_cost)
    result = call.client.config_resume(config, limits, by=by)
    call.emit(result, _format_resumption)


def pause_config_or_cluster(
    call: CliContext,
    config: OptionalConfig = None,
    reason: Reason = "",
    after_generations: PauseAfterGenerations = None,
    after: PauseAfter = None,
    after_cost: PauseAfterCost = None,
    by: By = "cli",
) -> None:
    """Pause one config, or the whole cluster.

    Running jobs finish. Without CONFIG, scheduling, work claims and controllers stop. With CONFIG, this is the same as
    `configs pause`.
    """
    if config is not None:
        pause_config(call, config, reason, after_generations, after, after_cost, by)
        return
    _reject_limits_without_config(collect_limits(after_generations, after, after_cost))
    call.confirm_write(call.client.pause(True, _add_author_to_reason(reason, by)), "the cluster is paused")


def resume_config_or_cluster(
    call: CliContext,
    config: OptionalConfig = None,
    pause_after_generations: PauseAfterGenerations = None,
    pause_after: PauseAfter = None,
    pause_after_cost: PauseAfterCost = None,
    by: By = "cli",
) -> None:
    """Resume one config, or the whole cluster.

    Resuming the cluster does not resume the configs that were paused individually.
    """
    if config is not None:
        resume_config(call, config, pause_after_generations, pause_after, pause_after_cost, by)
        return
    _reject_limits_without_config(collect_limits(pause_after_generations, pause_after, pause_after_cost))
    call.emit(call.client.pause(False, _add_author_to_reason("", by)), lambda _: _format_cluster_resumption(call))


def _add_author_to_reason(reason: str, author: str) -> str:
    """The pause of a cluster has no field for its author, so the reason records an explicit --by."""
    return f"{reason} (by {author})".lstrip() if "--by" in list_given_parameters() else reason


def _reject_limits_without_config(limits: dict[str, str]) -> None:
    if limits:
        raise fail("a limit applies to one config, not to the whole cluster; specify CONFIG.", EXIT_USAGE)


def _format_cluster_resumption(call: CliContext) -> Iterable[str]:
    yield "the cluster has resumed"
    if names := [view.config for view in call.client.configs().configs if view.paused and not view.parent]:
        yield f"still paused: {', '.join(names)}; run `ringrift-node resume {names[0]}` to continue"


def _format_pause(call: CliContext, result: ConfigChanged) -> Iterable[str]:
    view = result.config
    if result.changed:
        yield f"{view.config} is paused"
    else:
        yield f"{view.config} was already {format_pause(view, fetch_clock(call.client).gaps)}"
    running = f"{format_count(view.running_jobs, 'running job')} will finish, and " if view.running_jobs else ""
    yield f"{running}its queued work waits for `ringrift-node resume {view.config}`"


def _format_new_limits(result: ConfigChanged) -> Iterable[str]:
    view = result.config
    status = "is still paused" if view.paused else "keeps training"
    yield f"{view.config} {status}; limit: {format_limits(view) or 'none'}"
    yield from format_changed_values(result)


def _format_resumption(result: ConfigChanged) -> Iterable[str]:
    view = result.config
    status = "has resumed" if result.changed else "was not paused"
    yield f"{view.config} {status}; limit: {format_limits(view) or 'none'}"
    yield from format_changed_values(result)
