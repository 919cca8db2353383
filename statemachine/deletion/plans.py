"""The plan of a deletion: what it removes, what prevents it, and the code that confirms it."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

import msgspec
from msgspec import Struct

from statemachine.schema.models import Model
from statemachine.schema.plans import Plan
from statemachine.schema.searches import Search
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import AB_TEST_FORMATS, TextEnum

#: How long a confirmation code is valid. This limits what a running pipeline can add to the listed contents.
CONFIRMATION_TTL_MS = 600_000


class DependencyKind(TextEnum):
    """The kind of thing that prevents a deletion."""

    #: The config's own training pipeline or jobs. A deletion with `stop` ends them.
    PIPELINE = "pipeline"
    #: A running branch.
    BRANCH = "branch"
    #: A population with a running member.
    POPULATION = "population"
    #: A running parameter search.
    SEARCH = "search"
    #: A running test or tournament.
    TEST = "test"
    #: An unfinished work item.
    ITEM = "item"
    #: A pinned model.
    PIN = "pin"
    #: Another config.
    CONFIG = "config"


class Dependency(Struct, frozen=True):
    """Something that prevents a deletion."""

    kind: DependencyKind
    #: The name or ID of the dependent resource.
    name: str
    #: Why the resource prevents the deletion.
    reason: str
    #: The command that removes the obstacle.
    command: str


class DeletedContents(Struct, frozen=True):
    """The things that a deletion removes."""

    #: The names of the cluster settings.
    settings: tuple[str, ...] = ()
    #: The names of the finished branches.
    branches: tuple[str, ...] = ()
    #: Number of models, including those whose files have expired.
    models: int = 0
    #: Number of games that were played or imported, including those whose files have expired.
    games: int = 0
    #: Number of gating matches, A/B tests and tournaments.
    tests: int = 0
    #: Number of finished parameter searches.
    searches: int = 0
    #: Number of match results.
    matches: int = 0
    #: Number of work items. Their jobs are deleted with them.
    work_items: int = 0
    #: Number of active jobs, which are killed.
    active_jobs: int = 0
    #: Number of code versions. Their archives expire with the retention period.
    code_versions: int = 0
    #: Number of artifacts.
    files: int = 0
    #: The total size of one copy of each of these artifacts.
    size_bytes: int = 0
    #: Number of artifacts that are kept, because something else refers to them.
    kept_files: int = 0


class DeletionPlan(Struct, frozen=True):
    """What the deletion of a config, project, template or sweep removes, and what prevents it."""

    #: `config/NAME`, `project/NAME`, `template/NAME` or `sweep/NAME`.
    resource: str
    #: The things that the deletion removes.
    contents: DeletedContents
    #: The resource can be deleted only if this list is empty.
    obstacles: tuple[Dependency, ...]
    #: Whether the config has active jobs, or a training pipeline that is not paused.
    is_running: bool = False
    #: The code that confirms this plan for 10 minutes. Empty if there are obstacles.
    confirmation: str = ""


def build_confirmation(state: State, resource: str, identity: object, at_ms: int) -> str:
    """Return a confirmation code, which changes if `identity` does or if the name is deleted and created again."""
    tombstone = state.tombstones.get(resource)
    encoded = msgspec.msgpack.encode((resource, tombstone.seq if tombstone else 0, identity, at_ms))
    return f"{at_ms}-{hashlib.sha256(encoded).hexdigest()[:16]}"


def list_setting_versions(state: State, names: Iterable[str]) -> list[tuple[str, int, int]]:
    """Return the name, version and time of each setting. Together they identify its value."""
    return [(name, state.settings[name].version, state.settings[name].at_ms) for name in names]


def describe_running_test(plan: Plan) -> Dependency:
    name = plan.spec.plan
    if plan.spec.format in AB_TEST_FORMATS:
        return Dependency(DependencyKind.TEST, name, f"test {name} is running", f"ringrift-node tests cancel {name}")
    command = f"ringrift-node tournament cancel {name}"
    return Dependency(DependencyKind.TEST, name, f"tournament {name} is running", command)


def describe_running_search(search: Search) -> Dependency:
    name = search.spec.search
    return Dependency(DependencyKind.SEARCH, name, f"search {name} is running", f"ringrift-node search cancel {name}")


def describe_open_item(item: Work) -> Dependency:
    reason = f"work item {item.work} is {item.status}"
    return Dependency(DependencyKind.ITEM, item.work, reason, f"ringrift-node jobs cancel {item.work}")


def describe_unfinished_sweep(sweep: str) -> Dependency:
    command = f"ringrift-node jobs cancel --type {sweep}"
    return Dependency(DependencyKind.ITEM, sweep, f"the sweep {sweep} has not finished", command)


def describe_pinned_model(model: Model) -> Dependency:
    name = f"{model.config} g{model.generation}"
    return Dependency(DependencyKind.PIN, name, f"model {name} is pinned", f"ringrift-node models unpin {name}")


def describe_dependent_config(config: str, reason: str) -> Dependency:
    return Dependency(DependencyKind.CONFIG, config, reason, f"ringrift-node configs delete {config}")
