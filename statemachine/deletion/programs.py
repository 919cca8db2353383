"""Plans the deletion of a template, or of a project together with the templates that run its code."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from statemachine.deletion import plans
from statemachine.deletion.plans import DeletedContents, DeletionPlan, Dependency, DependencyKind
from statemachine.errors import Code, Refused
from statemachine.models.lineage import find_jobs_that_produced_model
from statemachine.origins import is_controller_item
from statemachine.schema.gauntlets import GauntletStatus
from statemachine.schema.plans import PlanStatus
from statemachine.schema.searches import SearchStatus
from statemachine.schema.work import OPEN_WORK, SWEEP_TEMPLATE_PREFIX
from statemachine.state import State


def plan_template_deletion(state: State, name: str, at_ms: int) -> DeletionPlan:
    """Return the plan to delete a template. Tests run their own copies of it, so they do not prevent the deletion."""
    resource = f"template/{name}"
    if resource not in state.settings:
        raise Refused(Code.NOT_FOUND, f"no template {name!r} is known")
    return _build_plan(state, resource, DeletedContents(settings=(resource,)), {name}, at_ms)


def plan_project_deletion(state: State, name: str, at_ms: int) -> DeletionPlan:
    """Return the plan to delete a project's list of code versions and its templates."""
    resource, project = f"project/{name}", state.project(name)
    if project is None:
        raise Refused(Code.NOT_FOUND, f"no project {name!r} is known")
    templates = [key for key, template in state.templates().items() if template.project == name]
    copies = [key for key, template in state.index.pinned_templates.items() if template.project == name]
    commands = [item.spec.template for item in state.work.values() if item.command and item.command.project == name]
    settings = (resource, *(f"template/{key}" for key in templates))
    contents = DeletedContents(settings=settings, code_versions=len(project.versions))
    return _build_plan(state, resource, contents, {*templates, *copies, *commands, SWEEP_TEMPLATE_PREFIX + name}, at_ms)


def _build_plan(
    state: State, resource: str, contents: DeletedContents, templates: Collection[str], at_ms: int
) -> DeletionPlan:
    configs = dict(_find_configs(state, templates))
    obstacles = (
        *configs.values(),
        *_find_running_tests(state, templates),
        *_find_unfinished_items(state, templates, configs),
        *_find_pinned_models(state, templates),
    )
    if obstacles:
        return DeletionPlan(resource, contents, obstacles)
    identity = plans.list_setting_versions(state, contents.settings)
    return DeletionPlan(resource, contents, (), confirmation=plans.build_confirmation(state, resource, identity, at_ms))


def _find_configs(state: State, templates: Collection[str]) -> Iterator[tuple[str, Dependency]]:
    """Yield each config and running branch that has a stage with one of the templates."""
    for name, config in state.configs().items():
        stages = (*config.stages.values(), config.show, config.play)
        used = [stage.template for stage in stages if stage is not None and stage.template in templates]
        if not used:
            continue
        if (branch := state.branches.get(name)) is not None:
            command = f"ringrift-node branch cancel {branch.spec.parent} {branch.spec.group}"
            yield name, Dependency(DependencyKind.BRANCH, name, f"branch {name} uses template {used[0]}", command)
        else:
            yield name, plans.describe_dependent_config(name, f"config {name} uses template {used[0]}")


def _find_running_tests(state: State, templates: Collection[str]) -> Iterator[Dependency]:
    for _, plan in sorted(state.plans.items()):
        if plan.status is PlanStatus.RUNNING and plan.conditions and plan.conditions.template in templates:
            yield plans.describe_running_test(plan)
    for name, test in sorted(state.gauntlets.items()):
        if test.status is GauntletStatus.RUNNING and test.conditions and test.conditions.template in templates:
            yield Dependency(DependencyKind.TEST, name, f"test {name} is running", f"ringrift-node tests wait {name}")
    for name, search in sorted(state.searches.items()):
        option_search, evaluation = state.option_searches.get(name), search.spec.evaluation
        template = option_search.template if option_search else evaluation and evaluation.template
        if search.status is SearchStatus.RUNNING and template in templates:
            yield plans.describe_running_search(search)


def _find_unfinished_items(state: State, templates: Collection[str], configs: Collection[str]) -> Iterator[Dependency]:
    """Yield the items that may still run one of the templates, except the pipeline items of `configs`."""
    active_item_ids = {state.jobs[name].work for job_ids in state.index.live_jobs.values() for name in job_ids}
    unfinished = (item for name, item in state.work.items() if item.status in OPEN_WORK or name in active_item_ids)
    items = [item for item in unfinished if item.spec.template in templates]
    for sweep in sorted({item.spec.work_type for item in items if item.is_of_sweep}):
        yield plans.describe_unfinished_sweep(sweep)
    for name in sorted(item.work for item in items if not item.is_of_sweep):
        item = state.work[name]
        if item.spec.config in configs and is_controller_item(item):
            continue
        if item.status in OPEN_WORK:
            yield plans.describe_open_item(item)
        else:
            reason = f"the job of work item {name} is still stopping"
            yield Dependency(DependencyKind.ITEM, name, reason, f"ringrift-node logs --follow {name}")


def _find_pinned_models(state: State, templates: Collection[str]) -> Iterator[Dependency]:
    """Yield the pinned models that could not be reproduced without the templates."""
    for digest in sorted(digest for digest, model in state.models.items() if model.kept):
        model = state.models[digest]
        if any(item.spec.template in templates for item, _ in find_jobs_that_produced_model(state, model)):
            yield plans.describe_pinned_model(model)
