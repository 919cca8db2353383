"""Commands for experiment branches, which fork a game config to train with different settings."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

from executors.text.plurals import format_amount, format_count
from ringrift_cluster.cli.core.argument_values import parse_name_value_pairs
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.player_names import fetch_model_name
from ringrift_cluster.cli.core.shared_options import DEFAULT_REASON, Config, Limit, OfConfig, Reason
from ringrift_cluster.cli.core.unknown_names import exit_if_config_is_unknown
from ringrift_cluster.cli.core.verdicts import TIMEOUT_HELP, exit_with_verdict, parse_timeout_seconds
from ringrift_cluster.cli.render.format import Quantity
from ringrift_cluster.cli.render.intervals import format_margin_of_error
from ringrift_cluster.cli.render.money import HOUR_MS, format_money
from ringrift_cluster.cli.render.output import print_warnings
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.cli.render.unit_fields import format_config_text
from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.protocol.base import ALL_ROWS
from ringrift_cluster.protocol.branches import (
    MAX_MEMBERS,
    MAX_RUNS,
    MIN_GPU_HOURS,
    BranchesEnded,
    BranchesStarted,
    BranchFilter,
    BranchList,
    BranchMoved,
    BranchRun,
    BranchStart,
    BranchView,
    OwnSetting,
    PopulationStart,
    PopulationStarted,
    PopulationView,
)
from ringrift_cluster.protocol.configs import match_parameter_paths
from ringrift_cluster.protocol.reviews import describe_unchecked_versions
from ringrift_cluster.protocol.unit_fields import find_quantity
from statemachine.quantities import HOURS
from statemachine.settings.game_configs import GameConfig

app = Group(
    help="""Run training experiments that fork a config.

    A branch inherits the settings of its config, except those that you override. It has its own models and games, and
    a share of the machines.
    """
)

Name = Annotated[str, Argument(help="The branch name.", names="branch")]


@app.command("start")
def start_experiment_branch(
    call: CliContext,
    config: Config,
    name: Annotated[str, Argument(help="Name of the new branch. Its config is named CONFIG.NAME.")],
    changes: Annotated[
        list[str] | None,
        Argument(
            help="Settings to override, as FIELD=VALUE, such as initial.params.channels=96."
            " `settings show config/CONFIG` lists the fields."
        ),
    ] = None,
    version: Annotated[str, Option(help="Project code version to run, as a commit prefix.", names="version")] = "",
    gpu_hours: Annotated[
        float | None,
        Option(
            quantity=HOURS,
            min=MIN_GPU_HOURS,
            metavar="HOURS",
            help="Budget per run, in machine hours on the fastest device. Default: run until cancelled.",
        ),
    ] = None,
    runs: Annotated[
        int,
        Option(help="Number of runs. Use several to distinguish better settings from chance.", min=1, max=MAX_RUNS),
    ] = 1,
) -> None:
    """Fork a config and train it with different settings."""
    overrides = parse_name_value_pairs(changes, "the change")
    request = BranchStart(
        parent=config, name=name, changes=overrides, version=version, gpu_hours=gpu_hours or 0, runs=runs
    )
    result = call.client.branch_start(request)
    stored_lines = _format_overridden_durations_and_sizes(call.client, result.branches[0], overrides)
    call.emit(result, lambda _: _format_branch_start_message(result, config, name, stored_lines))
    print_warnings(*result.warnings)


def _format_overridden_durations_and_sizes(client: Client, branch: str, overrides: dict[str, str]) -> list[str]:
    """Return a line for each duration or size among a branch's overrides, with the amount that is stored."""
    try:
        texts = {parameter.path: parameter.text for parameter in client.config(branch).parameters}
    except ClientError:
        return []  # The branch has started, so a node that cannot show it must not make the command fail.
    matches = ([name] if name in texts else match_parameter_paths(name, texts) for name in overrides)
    paths = [paths[0] for paths in matches if len(paths) == 1 and find_quantity(GameConfig, paths[0])]
    return [f"  {path}: {format_config_text(path, texts[path])}" for path in paths]


def _format_branch_start_message(
    result: BranchesStarted, config: str, name: str, stored_lines: list[str]
) -> Iterable[Printable]:
    runs = [*result.branches, *result.controls]
    yield f"{', '.join(result.branches)} {'is' if len(result.branches) == 1 else 'are'} training alongside {config}"
    yield from stored_lines
    if result.repeat:
        yield "the branch already exists; no new runs were started"
    if result.controls:
        yield f"compared with {format_count(len(result.controls), 'control run')}: {', '.join(result.controls)}"
    if not result.gpu_hours:
        budget = ", until cancelled"
    elif len(runs) > 1:
        budget = f" of {format_amount(result.gpu_hours, 'machine hour')} each"
    else:
        budget = f" of {format_amount(result.gpu_hours, 'machine hour')}"
    others = " and its other branches" if result.sharing > len(runs) + 1 else ""
    sharing = f"{result.sharing} configs, including the parent{others}, share the parent's machines equally"
    yield f"{format_count(len(runs), 'run')}{budget}; {sharing}"
    yield f"ringrift-node branch show {config} {name}"


@app.command("population")
def start_population_training(
    call: CliContext,
    config: Config,
    vary: Annotated[
        list[str],
        Option(
            help="Setting to vary, as FIELD=RANGE, such as learning_rate=1e-4..1e-2,log or epochs=2..8. Name the field"
            " as for `branch start`. May be repeated."
        ),
    ],
    gpu_hours: Annotated[
        float,
        Option(
            quantity=HOURS,
            min=MIN_GPU_HOURS,
            metavar="HOURS",
            help="Total budget for all members, in machine hours on the fastest device.",
        ),
    ],
    size: Annotated[int, Option(help="Number of branches in the population.", min=2, max=MAX_MEMBERS)] = 4,
    name: Annotated[str, Option(help="Name of the population.")] = "population",
) -> None:
    """Tune settings with population-based training (experimental).

    It has not yet beaten a well-chosen fixed setting in a real run. To compare fixed settings, use `branch start`.
    """
    ranges = parse_name_value_pairs(vary, "--vary")
    request = PopulationStart(parent=config, name=name, size=size, vary=ranges, gpu_hours=gpu_hours)
    result = call.client.population_start(request)
    call.emit(result, lambda _: _format_population_start_message(result, config, name))
    print_warnings(*result.warnings)


def _format_population_start_message(result: PopulationStarted, config: str, name: str) -> Iterable[Printable]:
    fields = list(next(iter(result.members.values())))
    yield Table(["member", *fields], [(member, *values.values()) for member, values in result.members.items()])
    if result.repeat:
        yield "the population already exists; no new members were started"
    budget = format_amount(result.gpu_hours, "machine hour")
    yield f"{format_count(len(result.members), 'member')} with {budget} in total"
    yield "population-based training is experimental: it has not yet beaten a well-chosen fixed setting"
    yield f"ringrift-node branch show {config} {name}"


@app.command("list")
def list_branches(call: CliContext, config: OfConfig = "", limit: Limit = 50) -> None:
    """List branches, newest first."""
    page = call.client.branches(BranchFilter(config=config, limit=limit))
    cells = {
        "status": _format_run_statuses,
        "differs": lambda row: ", ".join(_format_overridden_settings(row)),
        "machine_hours": lambda row: Quantity(
            _format_gpu_hours(row.runs, row.population.gpu_hours if row.population else 0)
        ),
        "result": _format_result,
    }
    columns = "branch=name config=parent status machine_hours +differs result"
    call.emit_list(page, columns, cells, config=config, empty="no branches")


def _format_result(row: BranchView) -> str:
    result = row.verdict or (row.readings[0].sentence if row.readings else row.next)
    is_change_unmentioned = any(change not in result for change in row.outside_changes)
    return f"{result} (see `branch show` for changes during the experiment)" if is_change_unmentioned else result


def _format_run_statuses(row: BranchView) -> str:
    """Return the distinct statuses of a branch's runs, separated by commas."""
    return ", ".join(dict.fromkeys(map(_format_run_status, row.runs)))


def _format_run_status(run: BranchRun) -> str:
    return "paused" if run.paused else run.status


def _format_overridden_settings(row: BranchView) -> Iterable[str]:
    if row.population is not None:
        return [f"{path}={text}" for path, text in row.population.vary.items()]
    return dict.fromkeys(f"{difference.field}={difference.value}" for run in row.runs for difference in run.differences)


def _format_gpu_hours(runs: list[BranchRun], shared_budget: float = 0) -> str:
    """Format the machine hours that the runs have used, followed by their budget if they have one."""
    budget = shared_budget or sum(run.promised_gpu_hours for run in runs)
    return f"{sum(run.gpu_hours for run in runs):.3g}{f'/{budget:g}' if budget else ''}"


@app.command("show")
def show_branch(
    call: CliContext,
    config: Config,
    name: Annotated[str, Argument(help="The branch name. Default: all branches of the config.", names="branch")] = "",
) -> None:
    """Compare the settings and results of branches."""
    page = _fetch_branches(call, config, name)
    call.emit(page, lambda value: [line for row in value.branches for line in _format_branch_details(row)])


@app.command("wait")
def wait_for_branch(
    call: CliContext, config: Config, name: Name, timeout: Annotated[str | None, Option(help=TIMEOUT_HELP)] = None
) -> None:
    """Wait for the verdict of an experiment.

    The exit code is 0 if the branch is better and can be promoted, 10 if it is worse, and 11 if the result is
    inconclusive. Without a verdict, it is 12 after a cancellation, 124 after --timeout, and otherwise 13.
    """
    timeout_s = parse_timeout_seconds(timeout)
    exit_with_verdict(
        call,
        _fetch_branches(call, config, name).branches[0],
        lambda client, show: client.branch_wait(config, name, timeout_s=timeout_s, on_update=show),
        lambda branch: f"{branch.name}: {_format_gpu_hours(branch.runs)} machine hours. {branch.next}",
        _format_branch_details,
    )


def _fetch_branches(call: CliContext, config: str, name: str) -> BranchList:
    page = call.client.branches(BranchFilter(config=config, name=name, limit=ALL_ROWS))
    if not page.branches:
        exit_if_config_is_unknown(call.client, config)
        names = ", ".join(row.name for row in call.client.branches(config, limit=ALL_ROWS).branches)
        problem = f"has no branch {name!r}; existing branches: {names}" if name and names else "has no branches"
        raise fail(f"{config} {problem}.", EXIT_NOT_FOUND)
    if versions := call.client.status().unchecked_versions.get(page.branches[0].parent):
        print_warnings(describe_unchecked_versions(versions))
    return page


def _format_branch_details(branch: BranchView) -> Iterable[Printable]:
    yield f"{branch.parent}.{branch.name}: {_format_run_statuses(branch)}"
    differences = {change.field: change for run in branch.runs for change in run.differences}
    if branch.population is not None:
        yield from _format_population_round_history(branch.population)
    elif differences:
        yield Table(
            ["field", branch.name, branch.parent],
            [
                (path, format_config_text(path, change.value), _format_parent_values(change))
                for path, change in differences.items()
            ],
        )
    yield _build_table_of_runs(branch)
    if branch.verdict:
        yield f"verdict: {branch.verdict}"
    yield from (f"during the experiment, {change}" for change in branch.outside_changes if change not in branch.verdict)
    for comparison in branch.readings:
        yield f"at equal {comparison.at}, {comparison.spent} each: {comparison.sentence}"
    if branch.next:
        yield branch.next


def _format_parent_values(setting: OwnSetting) -> str:
    values = (setting.parent, *setting.parent_later)
    return ", then ".join(format_config_text(setting.field, value) or "not set" for value in values)


def _build_table_of_runs(branch: BranchView) -> Table:
    rows = [
        {
            "run": run.branch,
            "status": _format_run_status(run),
            "machine hours": Quantity(_format_gpu_hours([run])),
            "cost": _format_cents(run.cents),
            "games": run.games,
            "champion": _format_champion(run),
            "reason": run.reason,
        }
        for run in branch.runs
    ]
    if usage := branch.parent_usage:
        hours, cost = Quantity(f"{usage.gpu_hours:.3g}"), _format_cents(usage.cents)
        rows.append({"run": branch.parent, "status": "parent", "machine hours": hours, "cost": cost})
    columns = [name for name in rows[0] if name != "cost" or rows[0][name]]
    return Table(columns, [[row.get(name, "") for name in columns] for row in rows])


def _format_cents(cents: float | None) -> Quantity:
    return Quantity("" if cents is None else format_money(cents * HOUR_MS))


def _format_population_round_history(row: PopulationView) -> Iterable[Printable]:
    """Describe each round: the members, strongest first, and which member was restarted from which."""
    for path, text in row.vary.items():
        yield f"varies {path}={text}"
    for round_ in row.rounds:
        remark = "" if round_.members else ": all members had the same champion, or no games were played"
        yield f"after {format_amount(round_.gpu_hours, 'machine hour', digits=3)}{remark}"
        if round_.members:
            members = [
                (member.branch, f"{member.elo:+}", format_margin_of_error(member.stderr), *member.settings.values())
                for member in round_.members
            ]
            yield Table(["member", "Elo", "95% CI", *(path.rpartition(".")[2] for path in row.vary)], members)
        if round_.weakest:
            values = ", ".join(f"{path.rpartition('.')[2]}={value}" for path, value in round_.settings.items())
            yield f"{round_.weakest} was restarted from {round_.strongest} with {values}"


def _format_champion(run: BranchRun) -> str:
    return f"g{run.generation}" if run.champion else "none yet"


@app.command("promote")
def promote_branch(call: CliContext, config: Config, name: Name, reason: Reason = DEFAULT_REASON) -> None:
    """Apply a branch to its parent config.

    The config takes over the branch's settings, code version, champion and games.
    """
    result = call.client.branch_take_over(config, name, reason)
    call.emit(
        result,
        lambda moved: _format_promotion_or_rollback_result(
            call.client, moved, config, f"now continues from branch {moved.branch}"
        ),
    )


@app.command("rollback")
def roll_back_branch_promotion(call: CliContext, config: Config, name: Name, reason: Reason = DEFAULT_REASON) -> None:
    """Undo the promotion of a branch."""
    result = call.client.branch_take_back(config, name, reason)
    call.emit(
        result,
        lambda moved: _format_promotion_or_rollback_result(
            call.client, moved, config, f"was restored to before {moved.branch} was promoted"
        ),
    )


def _format_promotion_or_rollback_result(
    client: Client, result: BranchMoved, config: str, description: str
) -> Iterable[Printable]:
    yield f"{config} {description}"
    if result.champion != result.previous:
        replaced = f" in place of {fetch_model_name(client, config, result.previous)}" if result.previous else ""
        yield f"champion: {fetch_model_name(client, config, result.champion)}{replaced}"
    yield f"changed settings: {', '.join(result.settings) or 'none'}"
    for project in (name.removeprefix("project/") for name in result.settings if name.startswith("project/")):
        yield f"the code version changed for every config that uses the project {project}"
    yield from (f"warning: {warning}" for warning in result.warnings)


@app.command("cancel")
def cancel_branch(call: CliContext, config: Config, name: Name, reason: Reason = DEFAULT_REASON) -> None:
    """Cancel all runs of a branch, or a single run. Models and games are kept."""
    call.emit(call.client.branch_end(config, name, reason), _format_cancelled_runs)


def _format_cancelled_runs(result: BranchesEnded) -> Iterable[Printable]:
    yield f"cancelled {', '.join(result.ended)}" if result.ended else "the branch has already finished"
