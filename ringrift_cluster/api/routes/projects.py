"""Routes that list and add project code versions, and select the version that new jobs run."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable

from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.dependencies import ADMIN, READ
from ringrift_cluster.api.reads import LATEST, read_state
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.writes import commit_deduplicated
from ringrift_cluster.operations.cluster.feature_levels import require_feature_level_for_setting
from ringrift_cluster.operations.projects import versions
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.projects import NewVersion, ProjectList, ProjectView, Selected, Selection, VersionView
from statemachine.commands.cluster import ChangeSetting
from statemachine.errors import Code
from statemachine.replica import Consistency
from statemachine.settings import codec as settings_codec
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.state import State
from statemachine.work.project_versions import add_and_select_version, add_version_without_selecting

router = Router("projects")

#: Maximum number of jobs listed per code version.
MAX_JOBS = 20


@router.get("/projects", dependencies=[READ])
def list_projects(state: State, query: View) -> ProjectList:
    """List projects and their code versions.

    Each version includes the jobs that are running it and the nodes on which it is ready to run.
    """
    jobs: dict[str, list[str]] = defaultdict(list)
    for names in state.index.live_jobs.values():
        for name in names:
            jobs[state.jobs[name].version or ""].append(name)
    setup_errors: dict[str, dict[str, str]] = defaultdict(dict)
    for name, peer in state.peers.items():
        for digest, error in (peer.programs or {}).items():
            setup_errors[digest][name] = error

    def build_version_view(version: ProjectVersion, project: ProjectVersions) -> VersionView:
        artifact = state.artifacts.get(version.digest)
        return VersionView(
            version=version,
            selected=version.digest == project.selected,
            size_bytes=artifact.size_bytes if artifact is not None else 0,
            running=len(jobs[version.digest]),
            jobs=jobs[version.digest][:MAX_JOBS],
            ready=[name for name, error in setup_errors[version.digest].items() if not error],
            failed={name: error for name, error in setup_errors[version.digest].items() if error},
        )

    return ProjectList(
        [
            ProjectView(
                name=name,
                checkout=project.checkout,
                templates=[key for key, template in state.templates().items() if template.project == name],
                versions=[build_version_view(version, project) for version in reversed(project.versions)],
                configs=_list_configs_of_project(state, name),
            )
            for name, project in state.projects().items()
        ]
    )


def _list_configs_of_project(state: State, project: str) -> list[str]:
    templates = {name for name, template in state.templates().items() if template.project == project}
    return [
        name
        for name, config in state.configs().items()
        if any(stage.template in templates for stage in config.stages.values())
    ]


@router.post("/projects/add", dependencies=[ADMIN])
async def add_code_version(call: RequestContext, body: NewVersion) -> Selected:
    """Add a code version to a project and, unless `select` is false, use it for new jobs.

    First upload the code archive as an artifact of kind `project`. Running jobs keep their current version.
    """

    def build_list_with_new_version(state: State) -> tuple[str, ProjectVersions]:
        old = state.project(body.project) or ProjectVersions((body.version,), body.version.digest, body.checkout)
        if not body.select and body.version.digest not in state.artifacts:
            raise Problem(Code.INVALID, f"version {body.version.digest[:12]} has not been uploaded; upload it first")
        add_version = add_and_select_version if body.select else add_version_without_selecting
        return body.project, add_version(old, body.version, versions.find_versions_to_keep(state))

    return await _commit_code_version_list_change(call, build_list_with_new_version, body.request_id)


@router.post("/projects/select", dependencies=[ADMIN])
async def select_code_version(call: RequestContext, body: Selection) -> Selected:
    """Select the code version that new jobs run, for example to roll back.

    The change applies to all pipeline stages at the same time. Running jobs keep their current version.
    """

    def build_list_with_selected_version(state: State) -> tuple[str, ProjectVersions]:
        project, version = versions.resolve_code_version(state, body.version, body.project)
        return project, state.projects()[project].with_selected_version(version.digest)

    return await _commit_code_version_list_change(call, build_list_with_selected_version, body.request_id)


async def _commit_code_version_list_change(
    call: RequestContext, change: Callable[[State], tuple[str, ProjectVersions]], request_id: str
) -> Selected:
    """Commit the project versions that `change` returns, failing if another client modifies them concurrently."""

    def prepare_version_change(state: State) -> tuple[str, ProjectVersions, str, str, int]:
        project, new_versions = change(state)
        setting, old_versions = state.settings.get(f"project/{project}"), state.project(project)
        error = versions.explain_invalid_version_list_change(state, project, new_versions)
        return (
            project,
            new_versions,
            error,
            old_versions.selected if old_versions is not None else "",
            setting.version if setting is not None else 0,
        )

    # A stale read could miss the newest version or report the wrong previously selected version.
    project, new_versions, error, previous, expected_version = await read_state(
        call, prepare_version_change, View(consistency=Consistency.LINEARIZABLE)
    )
    name = f"project/{project}"
    await read_state(call, lambda state: require_feature_level_for_setting(state, name, new_versions), LATEST)
    if error:
        raise Problem(Code.INVALID, f"project {project}: {error}")
    command = ChangeSetting(
        name, settings_codec.encode(new_versions), expected_version=expected_version, by=call.caller.name
    )
    outcome = await commit_deduplicated(call, command, request_id)
    selected = new_versions.find(new_versions.selected)
    assert selected is not None  # `explain_invalid_version_list_change` has verified that the version exists.
    return Selected(project, selected, previous, outcome.index)
