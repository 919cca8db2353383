"""Commands for branches: other ways of learning beside a config."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Annotated

import click

from ringrift_cluster.cli.core.command import Argument, Group, Option
from ringrift_cluster.cli.core.context import (
    DEFAULT_REASON,
    EXIT_NOT_FOUND,
    CliCall,
    Config,
    Limit,
    OfConfig,
    Reason,
    fail,
    name_and_value,
    note_unknown,
    number,
)
from ringrift_cluster.cli.render.format import Quantity, many, short
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.protocol.branches import (
    LEAST_GPU_HOURS,
    MAX_MEMBERS,
    MAX_RUNS,
    BranchesEnded,
    BranchesStarted,
    BranchFilter,
    BranchMoved,
    BranchRun,
    BranchStart,
    BranchView,
    PopulationStart,
    PopulationStarted,
    PopulationView,
)

app = Group(
    help="""Other ways of learning beside a config.

    A branch has the settings of its config but for what you name, its own models and games, and a part of the machines.
    """
)

Name = Annotated[str, Argument(help="The branch.", names="branch")]


def hours(text: str) -> float:
    """Machine time that somebody types; none at all is a slip, and no way to say that nothing ends it."""
    found = number(text)
    if found < LEAST_GPU_HOURS:
        raise click.BadParameter(f"{text!r} is less than {LEAST_GPU_HOURS} hours.")
    return found


@app.command("start")
def start(
    call: CliCall,
    config: Config,
    name: Annotated[str, Argument(help="What it shall be called; as a config it is CONFIG.NAME.")],
    changes: Annotated[
        list[str] | None,
        Argument(help="FIELD=VALUE as `settings show config/CONFIG` has them, such as initial.params.channels=96."),
    ] = None,
    version: Annotated[
        str, Option(help="The version of the project's code that it runs: first digits of a commit.", names="version")
    ] = "",
    gpu_hours: Annotated[
        float | None,
        Option(parser=hours, help="What each run may use, in hours of the fastest machine; else until you end it."),
    ] = None,
    runs: Annotated[
        int,
        Option(help="How many; several tell whether the settings are better, and not one net.", min=1, max=MAX_RUNS),
    ] = 1,
) -> None:
    """Have a config learn in another way beside itself."""
    found = dict(name_and_value(text, "the change") for text in changes or ())
    wanted = BranchStart(parent=config, name=name, changes=found, version=version, gpu_hours=gpu_hours or 0, runs=runs)
    call.emit(call.client.branch_start(wanted), lambda done: _started_lines(done, config, name))


def _started_lines(done: BranchesStarted, config: str, name: str) -> Iterable[Printable]:
    every = [*done.branches, *done.controls]
    yield f"{', '.join(done.branches)} {'learns' if len(done.branches) == 1 else 'learn'} beside {config}"
    if done.repeat:
        yield "it was started before, and nothing new was"
    if done.controls:
        yield f"compared with {many(len(done.controls), 'run')} without changes: {', '.join(done.controls)}"
    hours = f" of {done.gpu_hours:g} GPU hours{' each' if len(every) > 1 else ''}" if done.gpu_hours else ""
    until = "" if hours else ", until somebody ends them" if len(every) > 1 else ", until somebody ends it"
    others = " and its other branches" if done.sharing > len(every) + 1 else ""
    alike = f"with the game itself{others} {done.sharing} share its machines alike"
    yield f"{many(len(every), 'run')}{hours}{until}; {alike}"
    yield f"ringrift-node branch show {config} {name}"


@app.command("population")
def population(
    call: CliCall,
    config: Config,
    vary: Annotated[
        list[str],
        Option(
            help="FIELD=RANGE, several times for several: training.stage.params.learning_rate=1e-4..1e-2,log or =2..8."
        ),
    ],
    gpu_hours: Annotated[
        float, Option(parser=hours, help="What all members may use together, in hours of the fastest machine.")
    ],
    size: Annotated[int, Option(help="How many members.", min=2, max=MAX_MEMBERS)] = 4,
    name: Annotated[str, Option(help="What it shall be called.")] = "population",
) -> None:
    """Find good settings while learning, with several branches."""
    ranges = dict(name_and_value(text, "--vary") for text in vary)
    wanted = PopulationStart(parent=config, name=name, size=size, vary=ranges, gpu_hours=gpu_hours)
    call.emit(call.client.population_start(wanted), lambda done: _population_lines(done, config, name))


def _population_lines(done: PopulationStarted, config: str, name: str) -> Iterable[Printable]:
    fields = list(next(iter(done.members.values())))
    yield Table(["member", *fields], [(member, *values.values()) for member, values in done.members.items()])
    if done.repeat:
        yield "it was started before, and nothing new was"
    yield f"{many(len(done.members), 'member')} with {done.gpu_hours:g} GPU hours together"
    yield f"ringrift-node branch show {config} {name}"


@app.command("list")
def listing(call: CliCall, config: OfConfig = "", limit: Limit = 50) -> None:
    """List branches, newest first."""
    found = call.client.branches(BranchFilter(config=config, limit=limit))
    cells = {
        "status": _status,
        "differs": lambda row: ", ".join(_differences(row)),
        "GPU_hours": lambda row: Quantity(_hours(row.runs, row.population.gpu_hours if row.population else 0)),
        "reading": lambda row: row.readings[0].sentence if row.readings else row.next,
    }
    call.emit_list(found, "branch=name config=parent status GPU_hours differs reading", cells, config=config)


def _status(row: BranchView) -> str:
    """The status of a branch whose runs may have ended in several ways."""
    return ", ".join(dict.fromkeys(run.status for run in row.runs))


def _differences(row: BranchView) -> Iterable[str]:
    if row.population is not None:
        return [f"{path}={text}" for path, text in row.population.vary.items()]
    return dict.fromkeys(f"{one.field}={one.value}" for run in row.runs for one in run.differences)


def _hours(runs: list[BranchRun], together: float = 0) -> str:
    """What runs have used, of what they were promised."""
    promised = together or sum(run.promised_gpu_hours for run in runs)
    return f"{sum(run.gpu_hours for run in runs):.3g}{f'/{promised:g}' if promised else ''}"


@app.command("show")
def show(
    call: CliCall,
    config: Config,
    name: Annotated[str, Argument(help="One branch; all of the config when left out.", names="branch")] = "",
) -> None:
    """Show how branches differ, and whether they learn better."""
    found = call.client.branches(BranchFilter(config=config, name=name))
    if not found.branches:
        note_unknown(call.client, config)
        known = ", ".join(row.name for row in call.client.branches(BranchFilter(config=config)).branches)
        which = f"is called {name!r}; known are {known}" if name and known else "exists"
        raise fail(f"no branch of {config} {which}.", EXIT_NOT_FOUND)
    call.emit(found, lambda value: [line for row in value.branches for line in _detail_lines(row)])


def _detail_lines(row: BranchView) -> Iterable[Printable]:
    yield f"{row.parent}.{row.name}: {_status(row)}"
    seen = {one.field: one for run in row.runs for one in run.differences}
    if row.population is not None:
        yield from _history_lines(row.population)
    elif seen:
        taken = any(run.status == "taken over" for run in row.runs)
        names = ["field", row.name, f"{row.parent} before" if taken else row.parent]
        yield Table(names, [(one.field, one.value, one.parent or "not set") for one in seen.values()])
    yield Table(
        ["run", "status", "GPU hours", "games", "champion", "reason"],
        [(run.branch, run.status, Quantity(_hours([run])), run.games, _champion(run), run.reason) for run in row.runs],
    )
    for one in row.readings:
        yield f"at equal {one.at}, {one.spent} each: {one.sentence}"
    if row.next:
        yield row.next


def _history_lines(row: PopulationView) -> Iterable[Printable]:
    """Each round with its members, the strongest first, and who went on from whom."""
    for path, text in row.vary.items():
        yield f"varies {path}={text}"
    for one in row.rounds:
        yield f"after {one.gpu_hours:.3g} GPU hours{'' if one.members else ': all had one champion, or nobody played'}"
        if one.members:
            members = [
                (member.branch, f"{member.elo:+} ± {member.stderr}", *member.settings.values())
                for member in one.members
            ]
            yield Table(["member", "Elo", *(path.rpartition(".")[2] for path in row.vary)], members)
        if one.weakest:
            values = ", ".join(f"{path.rpartition('.')[2]}={value}" for path, value in one.settings.items())
            yield f"{one.weakest} went on from {one.strongest} with {values}"


def _champion(run: BranchRun) -> str:
    return f"g{run.generation} {short(run.champion)}" if run.champion else "none yet"


@app.command("promote")
def promote(call: CliCall, config: Config, name: Name, reason: Reason = DEFAULT_REASON) -> None:
    """Have a config go on with what a branch has.

    That is its settings, its version of the code, its champion and its games.
    """
    done = call.client.branch_take_over(config, name, reason)
    call.emit(done, lambda done: _moved_lines(done, config, f"with what {done.branch} has"))


@app.command("rollback")
def rollback(call: CliCall, config: Config, name: Name, reason: Reason = DEFAULT_REASON) -> None:
    """Give a config back what it had before it took over a branch."""
    done = call.client.branch_take_back(config, name, reason)
    call.emit(done, lambda done: _moved_lines(done, config, f"as before it took over {done.branch}"))


def _moved_lines(done: BranchMoved, config: str, how: str) -> Iterable[Printable]:
    yield f"{config} goes on {how} (entry {done.index})"
    if done.champion != done.previous:
        yield f"champion: {short(done.champion)}{f' in place of {short(done.previous)}' if done.previous else ''}"
    yield f"changed settings: {', '.join(done.settings) or 'none'}"
    for project in (name.removeprefix("project/") for name in done.settings if name.startswith("project/")):
        yield f"the code version changed for every config that uses the project {project}"


@app.command("cancel")
def cancel(call: CliCall, config: Config, name: Name, reason: Reason = DEFAULT_REASON) -> None:
    """End a branch with its other runs, or one of these. Models and games stay."""
    call.emit(call.client.branch_end(config, name, reason), _ended_lines)


def _ended_lines(done: BranchesEnded) -> Iterable[Printable]:
    yield f"{', '.join(done.ended)} ended" if done.ended else "it was over already"
