"""Lists and adds the code versions of projects, and selects the version that new jobs run."""

from __future__ import annotations

from collections import defaultdict

from msgspec.structs import replace

from ringrift_cluster.operations.cluster.feature_levels import require_feature_level_for_setting
from ringrift_cluster.operations.experiments.changed_experiments import list_experiment_warnings
from ringrift_cluster.operations.planning import Planner, Proposal, Sender
from ringrift_cluster.operations.projects import versions
from ringrift_cluster.protocol.base import View
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.projects import NewVersion, ProjectList, ProjectView, Selected, Selection, VersionView
from statemachine.commands.cluster import ChangeSetting
from statemachine.errors import Code
from statemachine.feature_levels import VARIETY_CHECKS
from statemachine.settings import codec as settings_codec
from statemachine.settings.projects import ProjectVersion, ProjectVersions
from statemachine.state import State
from statemachine.work.project_versions import add_and_select_version, add_version_without_selecting

#: Maximum number of jobs listed per code version.
MAX_JOBS = 20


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


@Planner
def add_code_version(request: NewVersion, sender: Sender, state: State) -> Proposal[Selected]:
    version = request.version
    old = state.project(request.project) or ProjectVersions((version,), version.digest, request.checkout)
    if not request.select and version.digest not in state.artifacts:
        raise Problem(Code.INVALID, f"version {version.digest[:12]} has not been uploaded; upload it first")
    if version.stages and state.cluster.supports(VARIETY_CHECKS):
        # A client that has not checked the evaluation leaves the field out.
        listed = old.find(version.digest) or version
        version = replace(version, has_varied_games=bool(version.has_varied_games or listed.has_varied_games))
    add_version = add_and_select_version if request.select else add_version_without_selecting
    retryable = {digest for _, digest in state.index.item_versions}
    new = add_version(old, version, versions.find_versions_to_keep(state), retryable)
    return _propose_versions(state, sender, request.project, new)


@Planner
def select_code_version(request: Selection, sender: Sender, state: State) -> Proposal[Selected]:
    project, version = versions.resolve_code_version(state, request.version, request.project)
    return _propose_versions(state, sender, project, state.projects()[project].with_selected_version(version.digest))


def _propose_versions(state: State, sender: Sender, project: str, new_versions: ProjectVersions) -> Proposal[Selected]:
    """Replace the versions of a project, unless another client changes them first."""
    name = f"project/{project}"
    require_feature_level_for_setting(state, name, new_versions)
    if error := versions.explain_invalid_version_list_change(state, project, new_versions):
        raise Problem(Code.INVALID, f"project {project}: {error}")
    setting, old_versions = state.settings.get(name), state.project(project)
    command = ChangeSetting(
        name, settings_codec.encode(new_versions), setting.version if setting else 0, sender.token_name
    )
    previous = old_versions.selected if old_versions else ""
    selected = new_versions.find(new_versions.selected)
    assert selected is not None  # `explain_invalid_version_list_change` has verified that the version exists.
    return Proposal(
        command, lambda outcome: Selected(project, selected, previous, outcome.index, list_experiment_warnings(outcome))
    )
