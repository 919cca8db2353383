"""Projects whose code travels to the nodes: their versions, and the one that new jobs run."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable

from fastapi import APIRouter

from ringrift_cluster.api.admission import versions
from ringrift_cluster.api.call import Call
from ringrift_cluster.api.dependencies import ADMIN, READ, Body, CurrentCall, CurrentState, Query
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.api.routes.settings import check_level
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.writes import commit_once
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.projects import NewVersion, ProjectList, ProjectView, Selected, Selection, VersionView
from statemachine.commands.cluster import ChangeSetting
from statemachine.errors import Code
from statemachine.replica import Consistency
from statemachine.settings import codec as settings_codec
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.state import State
from statemachine.work.project_versions import with_version

router = APIRouter(tags=["projects"], route_class=ApiRoute)

#: jobs of a version that are named
MAX_JOBS = 20


@router.get("/projects", dependencies=[READ])
def listing(state: CurrentState, query: Query[View]) -> ProjectList:
    """Projects and the versions of their code.

    With the jobs that run each, and the nodes that have it ready.
    """
    jobs: dict[str, list[str]] = defaultdict(list)
    for names in state.index.live_jobs.values():
        for name in names:
            jobs[state.jobs[name].version or ""].append(name)
    told: dict[str, dict[str, str]] = defaultdict(dict)
    for name, peer in state.peers.items():
        for program, why in (peer.programs or {}).items():
            told[program][name] = why

    def view(one: ProjectVersion, project: ProjectVersions) -> VersionView:
        file = state.artifacts.get(one.digest)
        return VersionView(
            version=one,
            selected=one.digest == project.selected,
            size_bytes=file.size_bytes if file is not None else 0,
            running=len(jobs[one.digest]),
            jobs=jobs[one.digest][:MAX_JOBS],
            ready=[name for name, why in told[one.digest].items() if not why],
            failed={name: why for name, why in told[one.digest].items() if why},
        )

    return ProjectList(
        [
            ProjectView(
                name=name,
                checkout=project.checkout,
                templates=[key for key, template in state.templates().items() if template.project == name],
                versions=[view(one, project) for one in reversed(project.versions)],
            )
            for name, project in state.projects().items()
        ]
    )


@router.post("/projects/add", dependencies=[ADMIN])
async def add(call: CurrentCall, body: Body[NewVersion]) -> Selected:
    """Add a version of a project, which new jobs run from now on.

    Its packed copy was uploaded before, as a file of the kind `project`. Jobs that run stay at their versions.
    """

    def change(state: State) -> tuple[str, ProjectVersions]:
        old = state.project(body.project) or ProjectVersions((body.version,), body.version.digest, body.checkout)
        return body.project, with_version(old, body.version, versions.needed(state))

    return await _change(call, change, body.request_id)


@router.post("/projects/select", dependencies=[ADMIN])
async def select(call: CurrentCall, body: Body[Selection]) -> Selected:
    """Have new jobs run another version, such as an older one.

    One change brings it to all stages. Jobs that run stay at their versions.
    """

    def change(state: State) -> tuple[str, ProjectVersions]:
        project, version = versions.find(state, body.version, body.project)
        return project, state.projects()[project].choose(version.digest)

    return await _change(call, change, body.request_id)


async def _change(call: Call, change: Callable[[State], tuple[str, ProjectVersions]], request_id: str) -> Selected:
    """Commit the versions of a project as `change` makes them, unless somebody else changes them meanwhile."""

    def ask(state: State) -> tuple[str, ProjectVersions, str, str, int]:
        project, new = change(state)
        row, old = state.settings.get(f"project/{project}"), state.project(project)
        why = versions.problem_with(state, project, new)
        return project, new, why, old.selected if old is not None else "", row.version if row is not None else 0

    # An older view may lack the newest version, or the change that made another one the previous one.
    project, new, why, previous, expected = await read_state(call, ask, View(consistency=Consistency.LINEARIZABLE))
    name = f"project/{project}"
    await check_level(call, name, new)
    if why:
        raise Problem(Code.INVALID, f"project {project}: {why}")
    command = ChangeSetting(name, settings_codec.encode(new), expected_version=expected, by=call.caller.name)
    outcome = await commit_once(call, command, request_id)
    selected = new.find(new.selected)
    assert selected is not None  # `problem_with` has found its file
    return Selected(project, selected, previous, outcome.index)
