"""Plans the deletion of a config, which includes its finished branches."""

from __future__ import annotations

from collections.abc import Iterator

from statemachine.cluster.tombstones import find_config_tombstone
from statemachine.deletion import plans
from statemachine.deletion.config_rows import ConfigRows
from statemachine.deletion.plans import DeletedContents, DeletionPlan, Dependency, DependencyKind
from statemachine.errors import Code, Refused
from statemachine.origins import is_controller_item, is_item_of_search
from statemachine.schema.branches import BranchStatus
from statemachine.schema.configs import ConfigControl
from statemachine.schema.plans import PlanStatus
from statemachine.schema.searches import SearchStatus
from statemachine.schema.work import OPEN_WORK
from statemachine.state import State


def plan_config_deletion(state: State, rows: ConfigRows, *, stop: bool, at_ms: int) -> DeletionPlan:
    """Return the plan to delete a config's rows. Raises Refused if there is no such config."""
    name = rows.names[0]
    resource = f"config/{name}"
    contents = _count_contents(state, rows)
    _refuse_unknown_config(state, name, contents)
    config = state.config(name)
    control = state.config_controls.get(name) or ConfigControl(name)
    has_pipeline = (config is not None and config.enabled) or any(is_controller_item(item) for item in rows.open_items)
    is_running = bool(rows.active_jobs) or (has_pipeline and not control.paused)
    obstacles = [*_find_running_experiments(state, rows), *_find_open_items(state, rows), *_find_models(state, rows)]
    if is_running and not stop:
        command = f"ringrift-node configs delete {name} --stop"
        obstacles.append(Dependency(DependencyKind.PIPELINE, name, f"config {name} is running", command))
    if obstacles:
        return DeletionPlan(resource, contents, tuple(obstacles), is_running)
    versions = plans.list_setting_versions(state, contents.settings)
    identity = (stop, versions, control.resumed_at_ms, _list_user_additions(state, rows))
    return DeletionPlan(resource, contents, (), is_running, plans.build_confirmation(state, resource, identity, at_ms))


def _refuse_unknown_config(state: State, name: str, contents: DeletedContents) -> None:
    if (branch := state.branches.get(name)) is not None:
        parent = branch.spec.parent
        advice = f"; to end it, run `ringrift-node branch cancel {parent} {branch.spec.group}`"
        text = f"{name} is a branch, which is deleted together with its config {parent}"
        raise Refused(Code.INVALID, text + advice * (branch.status is BranchStatus.RUNNING))
    tombstone = find_config_tombstone(state, name)
    has_rows = contents != DeletedContents() or name in state.totals
    if not has_rows or (tombstone is not None and tombstone.is_purging):
        raise Refused(Code.NOT_FOUND, f"no config {name!r} is known")


def _count_contents(state: State, rows: ConfigRows) -> DeletedContents:
    setting = f"config/{rows.names[0]}"
    return DeletedContents(
        settings=(setting,) if setting in state.settings else (),
        branches=rows.names[1:],
        models=len(rows.models),
        games=sum(state.totals[name].games for name in rows.names if name in state.totals),
        tests=len(rows.gauntlets) + len(rows.plans),
        searches=len(rows.searches),
        matches=len(rows.matches),
        work_items=len(rows.items),
        active_jobs=len(rows.active_jobs),
        files=len(rows.files),
        size_bytes=sum(file.size_bytes for file in rows.files),
        kept_files=len(rows.kept_files),
    )


def _list_user_additions(state: State, rows: ConfigRows) -> list[list[str]]:
    """Return what users have added to a config. The output of the pipeline is omitted, because it keeps growing."""
    items = [name for name, item in rows.items.items() if not is_controller_item(item)]
    # External workers also upload their games, but without a name.
    uploads = [file.digest for file in rows.files if not file.job and (file.kind != "games" or file.name)]
    configs = _list_names_without_growth_attempts(state, rows)
    return [
        sorted(names)
        for names in (configs, _list_plans_without_final_tests(state, rows), rows.searches, items, uploads)
    ]


def _list_names_without_growth_attempts(state: State, rows: ConfigRows) -> list[str]:
    """Return the config and the branches that users have started. A growth attempt is part of the pipeline."""
    return [name for name in rows.names if name not in state.index.growth_parents]


def _list_plans_without_final_tests(state: State, rows: ConfigRows) -> set[str]:
    """The cancellation of a branch starts its test, which must not block the deletion that the user is preparing."""
    comparisons = (state.branches[name].comparison for name in rows.names[1:])
    return set(rows.plans) - {comparison.test for comparison in comparisons if comparison}


def _find_running_experiments(state: State, rows: ConfigRows) -> Iterator[Dependency]:
    config = rows.names[0]
    branches = (state.branches[name] for name in _list_names_without_growth_attempts(state, rows)[1:])
    for group in sorted({branch.spec.group for branch in branches if branch.status is BranchStatus.RUNNING}):
        kind = DependencyKind.POPULATION if f"{config}.{group}" in state.populations else DependencyKind.BRANCH
        yield Dependency(kind, group, f"{kind} {group} is running", f"ringrift-node branch cancel {config} {group}")
    for name in sorted(rows.searches):
        if state.searches[name].status is SearchStatus.RUNNING:
            yield plans.describe_running_search(state.searches[name])
    for name in sorted(_list_plans_without_final_tests(state, rows)):
        if state.plans[name].status is PlanStatus.RUNNING:
            yield plans.describe_running_test(state.plans[name])


def _find_open_items(state: State, rows: ConfigRows) -> Iterator[Dependency]:
    """Yield the unfinished items that users added to the config, and those of other configs that wait for its items."""
    # Cancelling a search also cancels its items.
    user_items = (item for item in rows.open_items if not is_controller_item(item))
    names = {item.work for item in user_items if not any(is_item_of_search(item, search) for search in rows.searches)}
    for dependency, dependents in state.index.dependents.items():
        if dependency in rows.items:
            names.update(name for name in dependents if name not in rows.items)
    for name in sorted(names):
        if state.work[name].status in OPEN_WORK:
            yield plans.describe_open_item(state.work[name])


def _find_models(state: State, rows: ConfigRows) -> Iterator[Dependency]:
    """Yield the pinned models, and the other configs whose models were trained from a model of this config."""
    models = [state.models[digest] for digest in rows.models]
    yield from (plans.describe_pinned_model(model) for model in models if model.kept)
    digests, root_config = set(rows.models), state.index.root_config
    descendants = {root_config(model.config) for model in state.models.values() if model.parent in digests}
    # Two configs that were trained from each other could otherwise never be deleted.
    ancestors = {root_config(state.models[model.parent].config) for model in models if model.parent in state.models}
    for config in sorted(descendants - ancestors):
        yield plans.describe_dependent_config(config, f"config {config} has models trained from {rows.names[0]}")
