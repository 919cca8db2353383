"""Branches: ways of learning beside a config, how they compare, and taking one over."""

from __future__ import annotations

import asyncio

from fastapi import APIRouter

from executors.text.suggestions import nearest
from ringrift_cluster.api.admission.branches import population_of, specs_of
from ringrift_cluster.api.call import Call
from ringrift_cluster.api.dependencies import ADMIN, READ, Body, CurrentCall, Query
from ringrift_cluster.api.reads import page_of, read_each, read_state
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit, commit_all
from ringrift_cluster.controllers.experiments import population_history
from ringrift_cluster.controllers.experiments.branch_results import (
    HOUR_MS,
    Family,
    Pool,
    RunGroup,
    family_of,
    groups_of,
    readings,
    what_next,
)
from ringrift_cluster.protocol.base import View, answer_from
from ringrift_cluster.protocol.branches import (
    BranchChange,
    BranchesEnded,
    BranchesStarted,
    BranchFilter,
    BranchList,
    BranchMoved,
    BranchReading,
    BranchRun,
    BranchStart,
    BranchView,
    PopulationStart,
    PopulationStarted,
)
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.branches import EndBranch, StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.errors import Code
from statemachine.replica import Consistency
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.state import State

router = APIRouter(tags=["branches"], route_class=ApiRoute)

NOW = View(consistency=Consistency.LINEARIZABLE)


@router.get("/branches", dependencies=[READ])
async def listing(call: CurrentCall, query: Query[BranchFilter]) -> BranchList:
    """Ways of learning beside a config, newest first.

    How each differs, what its runs have used, and whether it learns better at equal machine time.
    """

    def ask(state: State) -> tuple[list[RunGroup], str]:
        def wanted(group: RunGroup) -> bool:
            configs = ("", group.parent, *(row.branch for row in group.runs))
            return query.config in configs and query.name in ("", *_names(group))

        return page_of(groups_of(state.branches.values()), query, wanted)

    groups, after = await read_state(call, ask, query)
    parents = sorted({group.parent for group in groups})
    families = {one.parent: one for one in await read_each(call, lambda _: parents, family_of, query)}
    pools = {parent: call.services.ratings.pool(family.table) for parent, family in families.items()}
    views = [await asyncio.to_thread(_view, families[one.parent], one, pools[one.parent]) for one in groups]
    return BranchList(views, after)


def _names(group: RunGroup) -> list[str]:
    """What people may call a group: by itself, or by one of its runs."""
    runs = [row.branch for row in group.runs]
    return [group.name, *runs, *(name.removeprefix(f"{group.parent}.") for name in runs)]


def _view(family: Family, group: RunGroup, pool: Pool) -> BranchView:
    running = any(row.status is BranchStatus.RUNNING for row in group.runs)
    population = family.populations.get(group.name)
    if population is not None:
        # Members learn from each other, so they are no runs of one way of learning.
        found = []
        taken = any(row.taken_over is not None for row in group.runs)
        after = population_history.what_next(population, running=running, taken_over=taken)
    else:
        found = readings(family, group, pool)
        after = what_next(family, group, found)
    return BranchView(
        parent=group.parent,
        name=group.name,
        running=running,
        runs=[_run(family, row) for row in group.runs],
        readings=[answer_from(BranchReading, one, one.comparison) for one in found],
        next=after,
        population=population_history.history(population) if population is not None else None,
    )


def _run(family: Family, row: Branch) -> BranchRun:
    standing, spec = family.standings[row.branch], row.spec
    champion = family.table.models.get(standing.champion)
    return answer_from(
        BranchRun,
        row,
        spec,
        status=str(row.status),
        reason=row.reason or family.troubles.get(row.branch, ""),
        differences=family.differences[row.branch],
        gpu_hours=(standing.spent.machine_ms - row.start.machine_ms) / HOUR_MS,
        promised_gpu_hours=spec.machine_ms / HOUR_MS,
        start_gpu_hours=row.start.machine_ms / HOUR_MS,
        games=standing.games,
        champion=standing.champion,
        generation=champion.generation if champion is not None else -1,
    )


@router.post("/branches/start", dependencies=[ADMIN])
async def start(call: CurrentCall, body: Body[BranchStart]) -> BranchesStarted:
    """Have a config learn in another way beside itself.

    It starts with the champion and the games of its parent, or anew where its nets are others. Several runs, and other
    nets, get as many control runs without changes. The same branch again starts nothing.
    """
    specs = await read_state(call, lambda state: specs_of(state, body), NOW)
    outcome = await commit(call, StartBranches(specs))
    running = await read_state(call, lambda state: _running(state, body.parent))
    return BranchesStarted(
        branches=[one.branch for one in specs if not one.control],
        controls=[one.branch for one in specs if one.control],
        gpu_hours=body.gpu_hours,
        sharing=running,
        repeat="repeat" in outcome.result,
        index=outcome.index,
    )


@router.post("/branches/population", dependencies=[ADMIN])
async def start_population(call: CurrentCall, body: Body[PopulationStart]) -> PopulationStarted:
    """Have branches learn from each other's games, and weak ones go on from the strongest.

    They begin all over the ranges of `vary`. Twenty times their champions meet; when the weakest is clearly weaker than
    the strongest, it goes on from that one's champion, with settings a step from its own.
    """
    wanted = await read_state(call, lambda state: population_of(state, body), NOW)
    outcome = await commit(call, wanted)
    return PopulationStarted(
        population=wanted.population,
        members={one.branch: population_history.varying(wanted.vary, one.changes) for one in wanted.members},
        gpu_hours=body.gpu_hours,
        repeat="repeat" in outcome.result,
        index=outcome.index,
    )


def _running(state: State, parent: str) -> int:
    """How many configs learn the game of one."""
    lines = (parent, *state.index.branches.get(parent, ()))
    return sum(1 for key in lines if (config := state.config(key)) is not None and config.enabled)


@router.post("/branches/end", dependencies=[ADMIN])
async def end(call: CurrentCall, body: Body[BranchChange]) -> BranchesEnded:
    """End a branch with its other runs and control runs, or one of these alone.

    What it has open is cancelled; its models and games stay.
    """
    rows = await read_state(call, lambda state: _named(state, body), NOW)
    running = [row.branch for row in rows if row.status is BranchStatus.RUNNING]
    if running:
        outcomes = await commit_all(call, [EndBranch(one, str(BranchStatus.CANCELLED), body.reason) for one in running])
        for refused in (one for one in outcomes.results if one.code):
            raise Problem(refused.code, refused.detail)
    return BranchesEnded(running, call.index or 0)


def _named(state: State, body: BranchChange) -> list[Branch]:
    """The runs of a group, or one run. Raises Problem."""
    rows = state.index.branches.get(body.parent, {})
    key = body.name if body.name in rows else f"{body.parent}.{body.name}"
    found = [row for row in rows.values() if row.spec.group == body.name] or [row for row in (rows.get(key),) if row]
    if not found:
        known = [name.removeprefix(f"{body.parent}.") for name in reversed(rows)]
        near = nearest(body.name, known) if known else "; `ringrift-node branch list` shows all"
        raise Problem(Code.NOT_FOUND, f"{body.parent} has no branch {body.name!r}{near}")
    return found


@router.post("/branches/take-over", dependencies=[ADMIN])
async def take_over(call: CurrentCall, body: Body[BranchChange]) -> BranchMoved:
    """Have the parent go on with the settings, version, champion and games of a branch."""
    return await _move(call, body, TakeOverBranch)


@router.post("/branches/take-back", dependencies=[ADMIN])
async def take_back(call: CurrentCall, body: Body[BranchChange]) -> BranchMoved:
    """Give the parent back what it had before it took over a branch."""
    return await _move(call, body, TakeBackBranch)


def _one(state: State, body: BranchChange) -> str:
    """The run that is meant: that of this name, else the strongest of a population or the first of the group."""
    rows = _named(state, body)
    population = state.populations.get(f"{body.parent}.{body.name}")
    if population is not None:
        taken = next((row.branch for row in rows if row.taken_over is not None), "")
        if strongest := taken or population_history.history(population).strongest:
            return strongest
        raise Problem(Code.CONFLICT, f"the members of {body.name} have not met yet; name one, such as {body.name}-1")
    return next((row.branch for row in rows if row.branch == f"{body.parent}.{body.name}"), rows[0].branch)


async def _move(call: Call, body: BranchChange, order: type[TakeOverBranch | TakeBackBranch]) -> BranchMoved:
    key = await read_state(call, lambda state: _one(state, body), NOW)
    outcome = await commit(call, order(key, body.reason, call.caller.name))
    # A repeat moves nothing.
    moved, champion = outcome.result, outcome.result.get("champion", "")
    return BranchMoved(key, champion, moved.get("previous", champion), moved.get("settings", []), outcome.index)
