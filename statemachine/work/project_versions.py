"""Code versions: archives of a project's code that are distributed to the nodes.

The setting project/NAME lists the versions and selects the one that new jobs run. In a template that names the project,
{tree} is the directory of the selected version. Each job keeps the version that was selected when it was assigned, so
changing the selection does not affect running jobs. A pinned template always runs the version that it was pinned with,
and a user's item the version that it was queued with; see `fixed_versions`.

A template may instead name a directory on the nodes. The job's `COMMIT` metric then holds the full Git commit that was
checked out there when the job started, followed by `DIRTY` if there were uncommitted changes. The metric is absent if
the directory does not use Git.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from statemachine.cluster import pinned_versions
from statemachine.commands.work import AddWork
from statemachine.schema.jobs import Actual, Job
from statemachine.settings.projects import COMMIT, MAX_COMMIT, MAX_VERSIONS, ProjectVersion, ProjectVersions

if TYPE_CHECKING:
    from statemachine.settings.templates import Template
    from statemachine.state import State


#: Module prefix of the built-in workloads.
BUILT_IN = "executors.workloads."
#: Artifact kind of code version archives.
PROJECT = "project"
#: Maximum number of versions that a project lists. It is exceeded only if more versions are in use.
MAX_LISTED_VERSIONS = 20


def add_and_select_version(
    project: ProjectVersions, version: ProjectVersion, used: Collection[str], retryable: Collection[str] = ()
) -> ProjectVersions:
    """Return the project with `version` added and selected, and without the oldest unused versions if it is full.

    The `retryable` versions, which only finished items have, stay until they would keep the new version out.
    """
    other_versions = [entry for entry in project.versions if entry.digest != version.digest]
    unused = [entry for entry in other_versions if entry.digest not in {project.selected, *used}]
    count = len(other_versions) + 1
    dropped = [entry for entry in unused if entry.digest not in retryable][: max(count - MAX_LISTED_VERSIONS, 0)]
    dropped += [entry for entry in unused if entry.digest in retryable][: max(count - len(dropped) - MAX_VERSIONS, 0)]
    retained = (*(entry for entry in other_versions if entry not in dropped), version)
    return replace(project.with_selected_version(version.digest), versions=retained)


def add_version_without_selecting(
    project: ProjectVersions, version: ProjectVersion, used: Collection[str], retryable: Collection[str] = ()
) -> ProjectVersions:
    """Return the project with `version` added for a test. The selected, previous and newest versions do not change."""
    newest = project.versions[-1]
    versions = add_and_select_version(project, version, {*used, project.before, newest.digest}, retryable).versions
    return replace(project, versions=tuple(sorted(versions, key=lambda entry: entry.digest == newest.digest)))


def versions_in_use(state: State) -> set[str]:
    """Return the versions of live jobs, open items, running tests and recent branches, and the files of kept models."""
    jobs = (state.jobs[name] for names in state.index.live_jobs.values() for name in names)
    # A finished branch can be taken over until its retention period expires and its files are deleted.
    since_ms = state.now_ms - state.retention.work_ms
    versions = {job.version for job in jobs if job.version}
    versions.update(state.index.open_item_versions)
    versions.update(pinned.version for pinned in pinned_versions.list_pinned_templates_in_use(state) if pinned.version)
    for branch in state.branches.values():
        has_expired = 0 < branch.finished_at_ms < since_ms
        if branch.spec.version and not has_expired:
            versions.add(branch.spec.version)
    return versions | state.index.kept.keys()


def is_version_in_any_project(state: State, digest: str) -> bool:
    """Return whether any project lists this code version."""
    return any(project.find(digest) is not None for project in state.projects().values())


def version_for_project(state: State, name: str, config: str) -> str:
    """Return the current code version: the branch's version if it has one, otherwise the selected version, if any."""
    project = state.project(name)
    if project is None:
        return ""
    branch = state.branches.get(config)
    branch_version = project.find(branch.spec.version) if branch is not None else None
    return branch_version.digest if branch_version is not None else project.selected


def list_unchecked_versions(state: State, key: str) -> list[str]:
    """Return the current and past referees of a config that have not passed the check for repeated games."""
    config = state.config(key)
    if config is None or config.evaluation_only:
        return []
    template = state.template(config.gate.stage.template)
    if template is None or (project := state.project(template.project)) is None:
        return []
    used = {pinned.version for pinned in state.pinned_templates.values() if pinned.source == config.gate.stage.template}
    used.add(version_for_project(state, template.project, key))
    return [entry.digest for entry in project.versions if entry.has_varied_games is False and entry.digest in used]


def version_for_new_job(state: State, template: Template | None, config: str) -> str | UnsetType:
    """Return the current code version of a template's project."""
    return (version_for_project(state, template.project, config) if template is not None else "") or UNSET


def version_for_template_name(state: State, name: str, config: str, fixed: str = "") -> str | UnsetType:
    """Return the code version for a new job of a work item with this template, which may be a pinned template.

    `fixed` is the item's own version. It applies unless the template has been moved to another project.
    """
    if fixed and find_project_version_of_job(state, state.template(name), fixed):
        return fixed
    pinned = state.pinned_templates.get(name)
    if pinned is not None:
        return pinned.version or UNSET
    return version_for_new_job(state, state.template(name), config)


def identify_program(state: State, spec: AddWork) -> str:
    """Return a key for what a new job of an item runs. An edit of the template or a new code version changes it."""
    setting = state.settings.get(f"template/{spec.template}")
    version = version_for_template_name(state, spec.template, spec.config, spec.version) or ""
    return f"{spec.work_type} {spec.config} {spec.template} {setting.version if setting else 0} {version[:12]}"


def programs_missing_on_nodes(state: State, template: str, config: str = "", fixed: str = "") -> tuple[str, ...]:
    """Return the job template and code version that a config's jobs need, limited to those that some node lacks."""
    lacking = state.index.lacking
    if not lacking:
        return ()
    version = version_for_template_name(state, template, config, fixed)
    return tuple(name for name in (template, version) if name in lacking)


def describe_build_job_waits_for(state: State, job: Job) -> str:
    """Describe the build that a starting job waits for, or return an empty string if its code version is ready."""
    if job.actual is not Actual.STARTING or not job.version:
        return ""
    if job.version in (state.peers[job.peer].programs or ()):
        return ""
    return f"{job.peer} is building version {job.version[:12]}"


def find_project_version_of_job(
    state: State, template: Template | None, digest: str | UnsetType
) -> ProjectVersion | None:
    """Return the project's record of the code version that a job runs, if any."""
    project = state.project(template.project) if template is not None and template.project else None
    return project.find(digest) if project is not None and digest else None


def job_code_version(state: State, job: Job) -> str:
    """Identify the code that a job ran: the digest of a code version, or else the Git commit on the node.

    Built-in workloads are identified by the node's release. Return "" if the code is unknown.
    """
    if version := job.version or job.metrics.get(COMMIT, "")[:MAX_COMMIT]:
        return version
    template, peer = state.template(state.work[job.work].spec.template), state.peers.get(job.peer)
    built_in = template is not None and any(word.startswith(BUILT_IN) for word in template.argv)
    return f"release {peer.facts.release}" if built_in and peer is not None else ""


def git_revision(state: State, version: str) -> str:
    """Return the Git revision of a version returned by `job_code_version`, or "" if the code does not use Git."""
    for project in state.projects().values():
        if (entry := project.find(version)) is not None:
            return entry.revision()
    return version


def name_code_version(state: State, version: str) -> str:
    """Return the name of a code version in messages, which includes its commit while a project lists the version."""
    entries = (project.find(version) for project in state.projects().values())
    return next((entry.title for entry in entries if entry is not None), version[:12])
