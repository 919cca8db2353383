"""Routes for experiment branches, which fork a game config to try different training settings."""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from executors.text.suggestions import similar_ids_hint
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, READ
from ringrift_cluster.api.reads import read_state, read_state_per_key
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_command, commit_commands
from ringrift_cluster.controllers.evaluation.rating_sources import RatingSource, read_rating_source
from ringrift_cluster.controllers.experiments import population_history
from ringrift_cluster.controllers.experiments.branch_results import (
    HOUR_MS,
    ConfigWithBranches,
    ExperimentComparison,
    ExperimentRuns,
    compare_experiment,
    describe_next_step,
    group_branches_by_experiment,
    snapshot_config_and_branches,
)
from ringrift_cluster.controllers.rating_cache import ConfigRatings
from ringrift_cluster.diagnostics.growth import describe_attempt_outlook
from ringrift_cluster.operations.experiments.branch_specs import (
    build_branch_specs,
    build_population_command,
    list_branch_warnings,
)
from ringrift_cluster.operations.lookups import paginate
from ringrift_cluster.protocol.base import View, build_struct_from_attributes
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

router = Router("branches")

LINEARIZABLE_VIEW = View(consistency=Consistency.LINEARIZABLE)


@router.get("/branches", dependencies=[READ])
async def list_branches(call: RequestContext, query: BranchFilter) -> BranchList:
    """List experiment branches, newest first.

    Each entry shows how the branch differs from its parent config, the resources that its runs have used, and whether
    it learns better in the same machine time.
    """

    def read_run_group_page(state: State) -> tuple[list[ExperimentRuns], str]:
        def matches_query(group: ExperimentRuns) -> bool:
            configs = ("", group.parent, *(run.branch for run in group.runs))
            return query.config in configs and query.name in ("", *_list_group_and_run_names(group))

        return paginate(group_branches_by_experiment(state.branches.values()), query, matches_query)

    groups, after = await read_state(call, read_run_group_page, query)
    parents = sorted({group.parent for group in groups})
    snapshots = await read_state_per_key(call, lambda _: parents, _snapshot_config_unless_deleted, query)
    families = {family.parent: family for family, _ in filter(None, snapshots)}
    outlooks = await read_state(call, lambda state: _describe_growth_attempts(state, groups), query)
    ratings = {source.config: await call.services.ratings.get_ratings(source) for _, source in filter(None, snapshots)}
    views = [
        await asyncio.to_thread(_build_branch_view, families[entry.parent], entry, ratings[entry.parent], outlooks)
        for entry in groups
        if entry.parent in families
    ]
    return BranchList(views, after)


def _describe_growth_attempts(state: State, groups: list[ExperimentRuns]) -> dict[str, str]:
    """Return the outlook of each group that is a growth attempt, by the name of its branch."""
    names = (group.runs[0].branch for group in groups)
    attempts = (state.branches[name] for name in names if name in state.index.growth_parents)
    return {attempt.branch: describe_attempt_outlook(state, attempt) for attempt in attempts}


def _snapshot_config_unless_deleted(state: State, parent: str) -> tuple[ConfigWithBranches, RatingSource] | None:
    """Return None if the config has been deleted since its branches were listed."""
    if parent not in state.index.branches:
        return None
    return snapshot_config_and_branches(state, parent), read_rating_source(state, parent)


def _list_group_and_run_names(group: ExperimentRuns) -> list[str]:
    """Return the names by which users can refer to a run group: the group's name and the names of its runs."""
    runs = [run.branch for run in group.runs]
    return [group.name, *runs, *(name.removeprefix(f"{group.parent}.") for name in runs)]


def _build_branch_view(
    family: ConfigWithBranches, group: ExperimentRuns, ratings: ConfigRatings, growth_outlooks: dict[str, str]
) -> BranchView:
    running = any(run.status is BranchStatus.RUNNING for run in group.runs)
    population = family.populations.get(group.name)
    comparisons: list[ExperimentComparison] = []
    if population is not None:
        # Population members learn from each other, so they cannot be compared as independent runs.
        taken_over = any(run.taken_over is not None for run in group.runs)
        next_step = population_history.describe_next_step(population, running=running, taken_over=taken_over)
    elif group.runs[0].growth:
        # A growth attempt is judged at equal thinking time, not at equal machine time.
        next_step = growth_outlooks.get(group.runs[0].branch, "")
    else:
        comparisons = _compare_at_time_of_fit(family, group, ratings)
        next_step = describe_next_step(family, group, comparisons)
        if ratings.is_outdated and not comparisons:
            has_champions = all(family.standings[run.branch].champion for run in group.runs)
            next_step = "The ratings include no games between the champions yet." if has_champions else next_step
    return BranchView(
        parent=group.parent,
        name=group.name,
        running=running,
        runs=[_build_run_view(family, run) for run in group.runs],
        readings=[build_struct_from_attributes(BranchReading, reading, reading.comparison) for reading in comparisons],
        next=next_step,
        population=population_history.build_round_history(population) if population is not None else None,
    )


def _compare_at_time_of_fit(
    family: ConfigWithBranches, group: ExperimentRuns, ratings: ConfigRatings
) -> list[ExperimentComparison]:
    """Compare the runs as the rating fit saw them, because later champions have no rating in that fit."""
    fitted_family = ratings.fitted_branches if ratings.is_outdated else family
    if ratings.fit is None or fitted_family is None:
        return []
    fitted_group = group_branches_by_experiment(fitted_family.branches).get(f"{group.parent}.{group.name}")
    if fitted_group is None:
        return []
    return compare_experiment(
        replace(fitted_family, models=ratings.fit.results.models), fitted_group, ratings.fit.joint
    )


def _build_run_view(family: ConfigWithBranches, branch: Branch) -> BranchRun:
    standing, spec = family.standings[branch.branch], branch.spec
    champion = family.models.get(standing.champion)
    return build_struct_from_attributes(
        BranchRun,
        branch,
        spec,
        status=str(branch.status),
        reason=branch.reason or family.stall_reasons.get(branch.branch, ""),
        differences=family.differences[branch.branch],
        gpu_hours=(standing.spent.machine_ms - branch.start.machine_ms) / HOUR_MS,
        promised_gpu_hours=spec.machine_ms / HOUR_MS,
        start_gpu_hours=branch.start.machine_ms / HOUR_MS,
        games=standing.games,
        champion=standing.champion,
        generation=champion.generation if champion is not None else -1,
    )


@router.post("/branches/start", dependencies=[ADMIN])
async def start_branch(call: RequestContext, body: BranchStart) -> BranchesStarted:
    """Start an experiment branch of a config.

    The branch starts from the parent config's champion and games, or from scratch if it uses a different network
    architecture. If there are several runs or the architecture differs, the same number of control runs with unchanged
    settings is also started. Repeating the same request has no effect.
    """
    specs = await read_state(call, lambda state: build_branch_specs(state, body), LINEARIZABLE_VIEW)
    warnings = await read_state(call, lambda state: list_branch_warnings(state, specs[0]))
    outcome = await commit_command(call, StartBranches(specs))
    running = await read_state(call, lambda state: _count_enabled_configs(state, body.parent))
    return BranchesStarted(
        branches=[spec.branch for spec in specs if not spec.control],
        controls=[spec.branch for spec in specs if spec.control],
        gpu_hours=body.gpu_hours,
        sharing=running,
        warnings=warnings,
        repeat="repeat" in outcome.result,
        index=outcome.index,
    )


@router.post("/branches/population", dependencies=[ADMIN])
async def start_population(call: RequestContext, body: PopulationStart) -> PopulationStarted:
    """Start population-based training (PBT) for a config.

    The members are branches that train on each other's games. Their initial settings are spread over the ranges in
    `vary`. The members' champions play each other in 20 rounds. If the weakest member is clearly weaker than the
    strongest, it continues from the strongest member's champion, with a perturbed copy of that member's settings.
    """
    command = await read_state(call, lambda state: build_population_command(state, body), LINEARIZABLE_VIEW)
    warnings = await read_state(call, lambda state: list_branch_warnings(state, command.members[0]))
    outcome = await commit_command(call, command)
    return PopulationStarted(
        population=command.population,
        warnings=warnings,
        members={
            member.branch: population_history.format_varied_settings(command.vary, member.changes)
            for member in command.members
        },
        gpu_hours=body.gpu_hours,
        repeat="repeat" in outcome.result,
        index=outcome.index,
    )


def _count_enabled_configs(state: State, parent: str) -> int:
    """Count the enabled configs among a parent config and its branches."""
    config_names = (parent, *state.index.branches.get(parent, ()))
    return sum(1 for key in config_names if (config := state.config(key)) is not None and config.enabled)


@router.post("/branches/end", dependencies=[ADMIN])
async def stop_branch(call: RequestContext, body: BranchChange) -> BranchesEnded:
    """Stop an experiment branch, including its control runs, or stop a single run.

    Unfinished work items are cancelled. Models and games are kept.
    """
    runs = await read_state(call, lambda state: _find_branch_runs_by_name(state, body), LINEARIZABLE_VIEW)
    running = [run.branch for run in runs if run.status is BranchStatus.RUNNING]
    if running:
        outcomes = await commit_commands(
            call, [EndBranch(entry, str(BranchStatus.CANCELLED), body.reason) for entry in running]
        )
        for outcome in outcomes.results:
            if outcome.code:
                raise Problem(outcome.code, outcome.detail)
    return BranchesEnded(running, call.index or 0)


def _find_branch_runs_by_name(state: State, body: BranchChange) -> list[Branch]:
    """Return all runs of the named group, or the single named run. Raises Problem if there is no match."""
    branches = state.index.branches.get(body.parent, {})
    key = body.name if body.name in branches else f"{body.parent}.{body.name}"
    matches = [run for run in branches.values() if run.spec.group == body.name]
    if not matches and key in branches:
        matches = [branches[key]]
    if not matches:
        known_names = [name.removeprefix(f"{body.parent}.") for name in reversed(branches)]
        suggestion = (
            similar_ids_hint(body.name, known_names)
            if known_names
            else "; run `ringrift-node branch list` to list all branches"
        )
        raise Problem(Code.NOT_FOUND, f"{body.parent} has no branch {body.name!r}{suggestion}")
    return matches


@router.post("/branches/take-over", dependencies=[ADMIN])
async def apply_branch_to_parent(call: RequestContext, body: BranchChange) -> BranchMoved:
    """Apply a branch's settings, code version, champion and games to its parent config."""
    return await _commit_branch_takeover_or_undo(call, body, TakeOverBranch)


@router.post("/branches/take-back", dependencies=[ADMIN])
async def undo_branch_takeover(call: RequestContext, body: BranchChange) -> BranchMoved:
    """Undo a take-over, restoring the parent config to its state before the branch was applied."""
    return await _commit_branch_takeover_or_undo(call, body, TakeBackBranch)


def _resolve_takeover_run_name(state: State, body: BranchChange) -> str:
    """Return the name of the run that a take-over or take-back request refers to.

    For a population, this is the member that was taken over or, if there is none, the strongest member. Otherwise, it
    is the run with the requested name or the first run of the group.
    """
    runs = _find_branch_runs_by_name(state, body)
    population = state.populations.get(f"{body.parent}.{body.name}")
    if population is not None:
        taken_over = next((run.branch for run in runs if run.taken_over is not None), "")
        if strongest := taken_over or population_history.build_round_history(population).strongest:
            return strongest
        raise Problem(
            Code.CONFLICT,
            f"the members of {body.name} have not played each other yet; specify a member, such as {body.name}-1",
        )
    return next((run.branch for run in runs if run.branch == f"{body.parent}.{body.name}"), runs[0].branch)


async def _commit_branch_takeover_or_undo(
    call: RequestContext, body: BranchChange, command_type: type[TakeOverBranch | TakeBackBranch]
) -> BranchMoved:
    key = await read_state(call, lambda state: _resolve_takeover_run_name(state, body), LINEARIZABLE_VIEW)
    outcome = await commit_command(call, command_type(key, body.reason, call.caller.name))
    # A repeated request changes nothing, so its result may omit these fields.
    result, champion = outcome.result, outcome.result.get("champion", "")
    return BranchMoved(key, champion, result.get("previous", champion), result.get("settings", []), outcome.index)
