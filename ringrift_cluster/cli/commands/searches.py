"""Commands for searches of the best parameters of a program."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

import msgspec

from ringrift_cluster.cli.core.checks import ForceConfig, refuse_mistyped_configs
from ringrift_cluster.cli.core.command import Argument, Group, Option
from ringrift_cluster.cli.core.context import (
    EXIT_NOT_FOUND,
    EXIT_USAGE,
    CliCall,
    Limit,
    Params,
    Reason,
    fail,
    name_and_value,
    number,
    read_text,
)
from ringrift_cluster.cli.render.output import outcome_line, start_lines
from ringrift_cluster.cli.render.table import Cells, Printable, Table
from ringrift_cluster.protocol.decoding import decode_json
from ringrift_cluster.protocol.ranges import parse_range
from ringrift_cluster.protocol.searches import Range, SearchFilter, SearchReport, SearchStart, SearchState
from ringrift_cluster.protocol.work import NewWork

app = Group(help="Searches for the best parameters of a program (CMA-ES).")

Name = Annotated[str, Argument(help="The search ID, or a unique prefix.", ids="search")]


def range_of(text: str) -> tuple[str, Range]:
    """`lr=1e-5..1e-2,log,start=1e-3`, `steps=100..900,integer` or `engine=mcts|policy`. Exits when it is none."""
    name, value = name_and_value(text, "--space")
    try:
        return name, parse_range(name, value)
    except ValueError as error:
        raise fail(f"--space {text!r}: {error}.", EXIT_USAGE) from error


@app.command("start")
def start(
    call: CliCall,
    space: Annotated[
        list[str] | None,
        Option(
            help="A parameter: lr=1e-5..1e-2,log or steps=100..900,integer or engine=mcts|policy; start=V is where."
        ),
    ] = None,
    template: Annotated[
        str, Option(help="The template that evaluates candidates; none: values are reported.", names="template")
    ] = "",
    measure: Annotated[str, Option(help="The count or metric of its result that is the value.")] = "",
    maximize: Annotated[bool, Option("--maximize", help="Look for the highest value, not the lowest.")] = False,
    work_type: Annotated[str, Option("--type", help="The type of the evaluations.")] = "search",
    config: Annotated[
        str, Option(help="Their game config. Alone: find the best weights for the heuristic of this config.")
    ] = "",
    games: Annotated[int, Option(help="Games that each candidate plays; 0: as many as in a test.", min=0)] = 0,
    param: Params = None,
    priority: Annotated[int, Option(help="Their priority.", min=0, max=1000)] = 50,
    generations: Annotated[int, Option(help="How many at most.", min=1)] = 100,
    population_size: Annotated[int, Option(help="Candidates of a generation; 0: what suits the space.", min=0)] = 0,
    patience: Annotated[int, Option(help="End after so many generations without a better value; 0: never.", min=0)] = 0,
    target: Annotated[float | None, Option(parser=number, help="End when a value is as good as this.")] = None,
    search_id: Annotated[str | None, Option("--id", help="The id. The same search again starts nothing.")] = None,
    file: Annotated[str | None, Option(help="The whole search in JSON instead: @FILE, or - for stdin.")] = None,
    force: ForceConfig = False,
) -> None:
    """Search for the parameters with the best value."""
    of_heuristic = bool(config) and not (space or template or file)
    if (file is None) == (space is None) and not of_heuristic:
        text = "search start takes --space, --config alone for its heuristic, or --file with a whole search."
        raise fail(text, EXIT_USAGE)
    refuse_mistyped_configs(call.client, [config], force=force)
    if file is not None:
        try:
            wanted = decode_json(msgspec.json.Decoder(SearchStart).decode, read_text(file).encode(), SearchStart)
        except ValueError as error:
            raise fail(f"the search of {file.lstrip('@')}: {error}.", EXIT_USAGE) from error
    else:
        item = NewWork(
            work_type=work_type,
            config=config,
            template=template,
            params=dict(name_and_value(text, "--param") for text in param or ()),
            priority=priority,
        )
        wanted = SearchStart(
            space=dict(map(range_of, space or ())),
            search_id=search_id,
            config=config if of_heuristic else "",
            evaluation=item if template else None,
            games_per_eval=games,
            measure=measure,
            maximize=maximize,
            generations=generations,
            population_size=population_size,
            patience=patience,
            target=target,
        )
    done = call.client.search_start(wanted)
    name, status = done.result["search"], done.result["status"]
    call.emit(done, lambda _: start_lines(name, status, "", f"search show {name}"))


@app.command("list")
def listing(call: CliCall, limit: Limit = 50) -> None:
    """List searches, newest first."""
    columns = "search=search_id status when:ago generation evaluations failed=failures best parameters reason"
    cells: Cells = {
        "when": lambda row: row.finished_at_ms or row.started_at_ms,
        "generation": lambda row: f"{row.generation}/{row.generations}",
        "best": lambda row: row.best and row.best.fitness,
        "parameters": lambda row: row.best and row.best.params,
    }
    call.emit_list(call.client.searches(SearchFilter(limit=limit)), columns, cells)


@app.command("show")
def show(
    call: CliCall, search: Annotated[str, Argument(help="The search; the newest one when left out.", ids="search")] = ""
) -> None:
    """Show the best parameters of a search, and its candidates."""
    newest = [] if search else call.client.searches(SearchFilter(limit=1)).searches
    if not search and not newest:
        raise fail("there is no search yet.", EXIT_NOT_FOUND)
    name = search or newest[0].search_id
    call.emit(call.client.searches(SearchFilter(search_id=name)).searches[0], _detail_lines)


def _detail_lines(row: SearchState) -> Iterable[Printable]:
    failed = f", {row.failures} failed" if row.failures else ""
    yield (
        f"{row.search_id} is {row.status}: generation {row.generation} of {row.generations}, "
        f"{row.evaluations} evaluations{failed}"
    )
    if row.reason:
        yield row.reason
    if row.best:
        yield f"best {row.best.fitness!r} in generation {row.best.generation}, from {row.best.source or 'a report'}:"
        yield Table(["parameter", "value"], row.best.params.items())
    if row.test_id:
        yield f"whether selfplay uses them: ringrift-node abtest show {row.test_id}"
    yield Table.of(row.candidates, "candidate=individual_idx status value=fitness parameters=params work=work_id")


# Without this setting a value below zero is taken for an option.
@app.command("report", context_settings={"ignore_unknown_options": True})
def report(
    call: CliCall,
    search: Name,
    generation: Annotated[int, Argument(help="The generation.")],
    candidate: Annotated[int, Argument(help="The number of the candidate.")],
    value: Annotated[float, Argument(parser=number, help="Its value.")],
) -> None:
    """Tell the value of a candidate that was evaluated outside."""
    told = SearchReport(search_id=search, generation=generation, individual_idx=candidate, fitness=value)
    call.emit(
        call.client.search_report(told), outcome_line(f"candidate {candidate} of {search} has the value {value:g}")
    )


@app.command("cancel")
def cancel(call: CliCall, search: Name, reason: Reason = "") -> None:
    """End a search and its evaluations. The best parameters so far stay."""
    call.emit(call.client.search_cancel(search, reason), outcome_line(f"{search} is cancelled"))


@app.command("apply")
def apply(
    call: CliCall,
    search: Name,
    setting: Annotated[str, Argument(help="The setting, such as template/NAME or config/KEY.")],
    path: Annotated[str, Option(help="The object in it, such as training.stage.params.")] = "defaults",
) -> None:
    """Write the best parameters of a search into a setting."""
    done = call.client.search_apply(search, setting, path)
    call.emit(done, outcome_line(f"{setting} has the best parameters of {search}"))
