"""Versions of a project: packed copies of its code that travel to the nodes, and the one that new jobs run.

The setting project/NAME lists them. A template that names the project has the selected version at {tree}.
Each job keeps the version that was selected when it was granted, so that a change touches nothing that runs.

A template may name a directory of the nodes instead. Then the job's metric `COMMIT` has what git had checked out there
when the job started: the full commit, followed by `DIRTY` where files differed from it. It is absent without git.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from statemachine.settings.projects import COMMIT, MAX_COMMIT, ProjectVersion, ProjectVersions

if TYPE_CHECKING:
    from statemachine.schema.jobs import Job
    from statemachine.settings.templates import Template
    from statemachine.state import State


#: modules with programs that come with a node
BUILT_IN = "executors.workloads."
#: the kind of the artifacts that are packed versions
PROJECT = "project"
#: versions that a project lists; more only where more are in use
LISTED = 20


def with_version(project: ProjectVersions, version: ProjectVersion, used: Collection[str]) -> ProjectVersions:
    """A project with one more version, which new jobs run. The oldest go when there are many, but none that is used."""
    others = [one for one in project.versions if one.digest != version.digest]
    spare = [one for one in others if one.digest not in {project.selected, *used}]
    gone = spare[: max(len(others) + 1 - LISTED, 0)]
    kept = (*(one for one in others if one not in gone), version)
    return replace(project.choose(version.digest), versions=kept)


def in_use(state: State) -> set[str]:
    """Return the versions of live jobs and of running or recently finished branches, and the files of kept models."""
    jobs = (state.jobs[name] for names in state.index.live_jobs.values() for name in names)
    # A finished branch can be taken over for as long as retention keeps its files.
    since_ms = state.now_ms - state.retention.work_ms
    branches = {row.spec.version for row in state.branches.values() if not 0 < row.finished_at_ms < since_ms}
    return {job.version for job in jobs if job.version} | branches - {""} | state.index.kept.keys()


def is_listed(state: State, digest: str) -> bool:
    """Whether a project can select this version."""
    return any(project.find(digest) is not None for project in state.projects().values())


def selected_for(state: State, template: Template | None, config: str) -> str | UnsetType:
    """The version that a new job of a template runs: that of its branch, else the one for all."""
    project = state.project(template.project) if template is not None and template.project else None
    if project is None:
        return UNSET
    branch = state.branches.get(config)
    own = project.find(branch.spec.version) if branch is not None else None
    return own.digest if own is not None else project.selected


def lacked_of(state: State, template: str, config: str = "") -> tuple[str, ...]:
    """What jobs of a config need and some node lacks: their template, or the version of its project that they run."""
    lacking = state.index.lacking
    if not lacking:
        return ()
    version = selected_for(state, state.template(template), config)
    return tuple(name for name in (template, version) if name in lacking)


def of_job(state: State, template: Template | None, digest: str | UnsetType) -> ProjectVersion | None:
    """What is known of the version that a job runs."""
    project = state.project(template.project) if template is not None and template.project else None
    return project.find(digest) if project is not None and digest else None


def run_by(state: State, job: Job) -> str:
    """The code that a job ran: the digest of a packed version, else the commit of the node's files.

    Programs that come with a node are those of its release. Empty where nobody knows.
    """
    if found := job.version or job.metrics.get(COMMIT, "")[:MAX_COMMIT]:
        return found
    template, peer = state.template(state.work[job.work].spec.template), state.peers.get(job.peer)
    built_in = template is not None and any(word.startswith(BUILT_IN) for word in template.argv)
    return f"release {peer.facts.release}" if built_in and peer is not None else ""


def commit_of(state: State, version: str) -> str:
    """What git calls a version that `run_by` answered; empty for files without git."""
    for project in state.projects().values():
        if (found := project.find(version)) is not None:
            return found.revision()
    return version
