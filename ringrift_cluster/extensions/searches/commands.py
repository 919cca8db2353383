"""The `search` commands, which optimize the parameters of a program with CMA-ES."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Annotated

from msgspec.structs import replace

from executors.text import files as text_files
from executors.text.plurals import format_count
from ringrift_cluster.cli.commands.conditions import (
    format_conditions,
    parse_condition_params,
    warn_if_project_file_differs,
)
from ringrift_cluster.cli.commands.projects.git_players import upload_git_players
from ringrift_cluster.cli.commands.settings import format_changed_setting
from ringrift_cluster.cli.core.argument_values import (
    parse_name_value_pair,
    parse_name_value_pairs,
    parse_numeric_argument,
    read_text_argument,
)
from ringrift_cluster.cli.core.checks import refuse_mistyped_configs
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_NOT_FOUND, EXIT_USAGE, fail
from ringrift_cluster.cli.core.option_rules import list_given_parameters
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Limit, Params, Reason
from ringrift_cluster.cli.render.output import format_start_command_result
from ringrift_cluster.cli.render.table import Cells, Printable, Table
from ringrift_cluster.client import Client
from ringrift_cluster.projects.engine_configs import choose_default_base
from ringrift_cluster.protocol.base import Outcome
from ringrift_cluster.protocol.decoding import coerce_values_to_type, drop_nulls_and_convert_whole_floats
from ringrift_cluster.protocol.ranges import parse_range
from ringrift_cluster.protocol.searches import (
    Estimate,
    OptionTuning,
    Range,
    SearchFilter,
    SearchReport,
    SearchStart,
    SearchState,
)
from ringrift_cluster.protocol.wire import decode_response
from ringrift_cluster.protocol.work import NewWork
from statemachine.settings.game_configs import GameConfig
from statemachine.settings.templates import Template

app = Group(help="Optimize the parameters of a program with CMA-ES.")

Name = Annotated[str, Argument(help="The search ID, or a unique prefix.", ids="search")]


def parse_space_option(text: str) -> tuple[str, Range]:
    """Parse a `--space` value into a parameter name and its range, or exit with a usage error.

    Examples: `lr=1e-5..1e-2,log,start=1e-3`, `steps=100..900,integer` and `engine=mcts|policy`.
    """
    name, value = parse_name_value_pair(text, "--space")
    try:
        return name, parse_range(name, value)
    except ValueError as error:
        raise fail(f"invalid --space {text!r}: {error}.", EXIT_USAGE) from error


def _parse_search_space(texts: Iterable[str]) -> dict[str, Range]:
    space: dict[str, Range] = {}
    for name, value_range in map(parse_space_option, texts):
        if name in space:
            raise fail(f"--space has two ranges for {name!r}; remove one of them.", EXIT_USAGE)
        space[name] = value_range
    return space


@app.command("start")
def start_parameter_search(
    call: CliContext,
    space: Annotated[
        list[str] | None,
        Option(
            help="A parameter and its range, such as lr=1e-5..1e-2,log or steps=100..900,integer or "
            "engine=mcts|policy. Add start=VALUE to set the initial value."
        ),
    ] = None,
    template: Annotated[
        str,
        Option(
            help="Job template that evaluates candidates. Without a template or an engine's config, submit results "
            "with `search report`.",
            names="template",
        ),
    ] = "",
    measure: Annotated[str, Option(help="Name of the count or metric to optimize in each evaluation's result.")] = "",
    maximize: Annotated[bool, Option("--maximize", help="Maximize the value instead of minimizing it.")] = False,
    work_type: Annotated[str, Option("--type", help="Work type of the evaluations.", requires="--template")] = "search",
    config: Annotated[
        str,
        Option(
            help="Config of the evaluations. Without --template, the search tunes the options in --space if "
            "this is an engine's config. Without --space, it optimizes the heuristic weights of this config."
        ),
    ] = "",
    base: Annotated[
        str,
        Option(
            help="The player whose options are tuned, and which all candidates play against, as in `tests start`: "
            "for example git:master, champion or current,Threads=2. Default for an engine's config: current.",
            names="model",
            excludes="--template",
        ),
    ] = "",
    games: Annotated[
        int,
        Option(
            help="Games per candidate. 0 uses the size of a gating job.", min=0, requires="--template --config --file"
        ),
    ] = 0,
    param: Params = None,
    priority: Annotated[int, Option(help="Priority of the evaluations.", min=0, max=1000)] = 50,
    generations: Annotated[int, Option(help="Maximum number of generations.", min=1)] = 100,
    population_size: Annotated[
        int, Option(help="Candidates per generation. 0 derives the number from the search space.", min=0)
    ] = 0,
    patience: Annotated[
        int, Option(help="Stop after this many generations without improvement. 0 disables the limit.", min=0)
    ] = 0,
    target: Annotated[
        float | None,
        Option(parser=parse_numeric_argument, metavar="NUMBER", help="Stop when a candidate reaches this value."),
    ] = None,
    confirmations: Annotated[
        int | None,
        Option(
            help="Number of new evaluations of the best parameters, which give an unbiased estimate of their value. "
            "Default: 8 with --template or a base. Use 0 if evaluations are deterministic.",
            min=0,
        ),
    ] = None,
    search_id: Annotated[
        str | None, Option("--id", help="Search ID. Repeating a search with the same ID has no effect.")
    ] = None,
    file: Annotated[
        str | None,
        Option(
            help="Read the search definition as JSON: @FILE, or - for stdin. "
            "Options such as --id and --generations replace its values.",
            excludes="--space --template --type --config --base --param --priority",
        ),
    ] = None,
    force: Annotated[
        bool,
        Option(
            "--force",
            help="Accept parameters for which the template has no placeholder, because the program reads spec.json, "
            "and an unknown config whose name resembles an existing one.",
        ),
    ] = False,
) -> None:
    """Start a parameter search."""
    tunes_heuristic = bool(config) and not (space or template or file)
    if (file is None) == (space is None) and not tunes_heuristic:
        text = "search start requires one of --space, --file, or only --config (to optimize the config's heuristic)."
        raise fail(text, EXIT_USAGE)
    if base and not (config and space):
        raise fail("--base requires --config and --space; add them, or remove --base.", EXIT_USAGE)
    refuse_mistyped_configs(call.client, [config], force=force)
    if config and space and not template:
        base = base or _fetch_default_base(call.client, config)
        if not base:
            raise fail(
                f"--config would have no effect, because {config} is not a registered engine project; to tune the "
                "options of one of its players, add --base, such as --base champion.",
                EXIT_USAGE,
            )
    given_options = list_given_parameters()
    if not (template or base) and (param or "--priority" in given_options):
        unused_option = f"--param {param[0]!r}" if param else "--priority"
        raise fail(
            f"no job would receive {unused_option}; remove it, or use it with --space and either --template "
            "or an engine's config.",
            EXIT_USAGE,
        )
    if file is not None:
        try:
            definition = drop_nulls_and_convert_whole_floats(text_files.parse_json(read_text_argument(file)))
            request = coerce_values_to_type(definition, SearchStart)
        except ValueError as error:
            raise fail(f"invalid search definition in {file.lstrip('@')}: {error}.", EXIT_USAGE) from error
    else:
        item = NewWork(
            work_type=work_type,
            config=config,
            template=template,
            params={**parse_name_value_pairs(param, "--param")},
            priority=priority,
        )
        request = SearchStart(
            space=_parse_search_space(space or ()),
            config=config if tunes_heuristic else "",
            evaluation=item if template else None,
        )
    fields_by_option: dict[str, dict[str, object]] = {
        "--id": {"search_id": search_id},
        "--games": {"games_per_eval": games},
        "--measure": {"measure": measure},
        "--maximize": {"maximize": maximize},
        "--generations": {"generations": generations},
        "--population-size": {"population_size": population_size},
        "--patience": {"patience": patience},
        "--target": {"target": target},
        "--confirmations": {"confirmations": confirmations},
    }
    for option in given_options & fields_by_option.keys():
        request = replace(request, **fields_by_option[option])
    if base:
        params = parse_condition_params(param)
        (player,) = upload_git_players(call, config, [base])
        request = replace(request, config=config, base=player, params=params, priority=priority)
    if force and request.evaluation is not None:
        request = replace(request, force=True)
    outcome = call.client.search_start(request)
    call.emit(outcome, _format_start_result)
    if base:
        (search,) = call.client.searches(SearchFilter(search_id=outcome.result["search"])).searches
        warn_if_project_file_differs(call.client, config, search.tuning.conditions if search.tuning else None)


def _fetch_default_base(client: Client, key: str) -> str:
    """Return the base that a search of config `key` has by default, or "" if that is not an engine's config."""
    settings = {setting.name: setting.value for setting in client.settings().settings}
    if f"config/{key}" not in settings:
        return ""
    config = decode_response(settings[f"config/{key}"], GameConfig)
    template_json = settings.get(f"template/{config.gate.stage.template}")
    template = None if template_json is None else decode_response(template_json, Template)
    return choose_default_base(config, template)


def _format_start_result(outcome: Outcome) -> Iterable[str]:
    name = outcome.result["search"]
    note = outcome.result.get("note")
    details = f": {note}" if note else ""
    return format_start_command_result(name, outcome.result["status"], details, f"search show {name}")


@app.command("list")
def list_searches(call: CliContext, limit: Limit = 50) -> None:
    """List searches, newest first."""
    columns = (
        "search=search_id status when:ago generation +evaluations failed=failures estimate_(95%_CI) +best_evaluation "
        "+parameters +reason"
    )
    cells: Cells = {
        "when": lambda row: row.finished_at_ms or row.started_at_ms,
        "generation": lambda row: f"{row.generation}/{row.generations}",
        "estimate_(95%_CI)": lambda row: row.estimate and _format_fitness_with_margin(row.estimate),
        "best_evaluation": lambda row: row.best.fitness if row.best and not row.optimum else None,
        "parameters": lambda row: row.result_params,
        "reason": _summarize_search_status,
    }
    call.emit_list(call.client.searches(SearchFilter(limit=limit)), columns, cells, empty="no searches")


def _summarize_search_status(row: SearchState) -> str:
    remarks = [row.reason, "evaluated outside the cluster" if row.waits_for else ""]
    if row.tuning and (fault_count := sum(row.tuning.faults.values())):
        remarks.append(format_count(fault_count, "crash or time loss", "crashes or time losses"))
    return "; ".join(filter(None, remarks))


@app.command("show")
def show_search(
    call: CliContext,
    search: Annotated[str, Argument(help="The search ID. Default: the newest search.", ids="search")] = "",
) -> None:
    """Show a search's best parameters and candidates."""
    newest = [] if search else call.client.searches(SearchFilter(limit=1)).searches
    if not search and not newest:
        raise fail("no search has been started yet.", EXIT_NOT_FOUND)
    name = search or newest[0].search_id
    call.emit(call.client.searches(SearchFilter(search_id=name)).searches[0], _format_search_details)


def _format_fitness_with_margin(estimate: Estimate) -> str:
    return f"{estimate.fitness:.6g} ± {estimate.high - estimate.fitness:.2g}"


def _format_search_details(row: SearchState) -> Iterable[Printable]:
    failed = f", {row.failures} failed" if row.failures else ""
    yield (
        f"{row.search_id} is {row.status}: generation {row.generation} of {row.generations}, "
        f"{format_count(row.evaluations, 'evaluation')}{failed}"
    )
    if row.waits_for:
        yield row.waits_for
    if row.reason:
        yield row.reason
    if row.tuning:
        yield from _format_option_tuning(row.tuning, row.status)
    if row.best:
        if row.estimate:
            basis = f"95 % confidence interval from {row.estimate.evaluations} new evaluations"
            yield f"estimated value of the best parameters: {_format_fitness_with_margin(row.estimate)} ({basis})"
        elif row.confirmations and row.status == "running":
            yield f"the search will end with {format_count(row.confirmations, 'new evaluation')} of the best parameters"
        elif row.confirmations and row.status == "completed" and not (row.tuning and row.tuning.warnings):
            yield "no estimate: fewer than two new evaluations of the best parameters succeeded"
        if row.optimum:
            yield "best parameters, as estimated by the optimizer from all generations:"
        else:
            origin = f"generation {row.best.generation}, from {row.best.source or 'a report'}"
            yield f"best single evaluation, too optimistic if results are noisy: {row.best.fitness!r} ({origin})"
        yield Table(["parameter", "value"], (row.optimum or row.best.params).items())
    if row.test_id:
        yield f"to see whether self-play uses these parameters: ringrift-node tests show {row.test_id}"
    faults_column = "faults" if any(candidate.faults for candidate in row.candidates) else ""
    yield Table.from_objects(
        row.candidates, f"candidate=individual_idx status value=fitness {faults_column} parameters=params +work=work_id"
    )
    if row.tuning and row.tuning.verify_command:
        yield "to verify the best options against the base:"
        yield row.tuning.verify_command


def _format_option_tuning(tuning: OptionTuning, status: str) -> Iterable[str]:
    yield f"base: {tuning.base} ({tuning.config}), {format_count(tuning.games, 'game')} played"
    yield from format_conditions(tuning.conditions, status)
    for side, player in (("a", "candidates"), ("b", "base")):
        crashes, time_losses = tuning.faults[f"crashes_{side}"], tuning.faults[f"time_losses_{side}"]
        if crashes or time_losses:
            crash_text = format_count(crashes, "crash", "crashes")
            time_loss_text = format_count(time_losses, "time loss", "time losses")
            yield f"faults of the {player}: {crash_text}, {time_loss_text}"
    for warning in tuning.warnings:
        yield f"warning: {warning}"


# Without this setting, click parses a negative value as an option.
@app.command("report", context_settings={"ignore_unknown_options": True})
def report_candidate_value(
    call: CliContext,
    search: Name,
    generation: Annotated[int, Argument(help="The generation number.")],
    candidate: Annotated[int, Argument(help="The candidate's number within its generation.")],
    value: Annotated[float, Argument(parser=parse_numeric_argument, help="The value measured for the candidate.")],
) -> None:
    """Report the value of an externally evaluated candidate."""
    request = SearchReport(search_id=search, generation=generation, individual_idx=candidate, fitness=value)
    call.confirm_write(call.client.search_report(request), f"candidate {candidate} of {search} has the value {value:g}")


@app.command("cancel")
def cancel_search(call: CliContext, search: Name, reason: Reason = "") -> None:
    """Cancel a search and its evaluations.

    The best parameters found so far are kept.
    """
    call.confirm_write(call.client.search_cancel(search, reason), f"{search} is cancelled")


@app.command("apply")
def apply_best_parameters(
    call: CliContext,
    search: Name,
    setting: Annotated[str, Argument(help="The setting, such as template/NAME or config/KEY.")],
    path: Annotated[
        str, Option(help="Path of the object to update within the setting, such as training.stage.params.")
    ] = "defaults",
) -> None:
    """Write a search's best parameters to a setting.

    The command warns about parameters that the template does not use, or that a schedule overrides.
    """
    outcome = call.client.search_apply(search, setting, path)
    call.emit(outcome, partial(format_changed_setting, f"applied the best parameters of {search} to {setting}"))
