"""Collects what a client needs to run a job again on its own machine."""

from __future__ import annotations

from executors.engines import version_players
from executors.jobs.templates import derive_seed_from_id
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.reruns import RerunFile, RerunSpec
from statemachine.accounting.speeds import copy_item_with_job_params
from statemachine.commands.origins import STAGE_PURPOSES
from statemachine.errors import Code
from statemachine.origins import get_item_origin
from statemachine.queries import is_result_optional
from statemachine.schema.jobs import Job
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus, get_last_job_id
from statemachine.settings.projects import ProjectVersion
from statemachine.settings.templates import Template
from statemachine.state import State
from statemachine.work import checkpoints, gang_members
from statemachine.work.availability import is_artifact_unavailable
from statemachine.work.manual_retries import explain_why_item_is_obsolete
from statemachine.work.pinned_templates import get_source_template_name
from statemachine.work.project_versions import find_project_version_of_job
from statemachine.work.window import all_item_inputs


def build_rerun_spec(state: State, name: str) -> RerunSpec:
    """Describe the job, or the last failed job of the work item, with this ID. Raises Problem."""
    job = state.jobs.get(name) or _find_job_of_item(state, name)
    item = copy_item_with_job_params(state.work[job.work], job)
    template = _require_template(state, item)
    retained = checkpoints.retained_checkpoints(state, item)
    return RerunSpec(
        job=job,
        work=item,
        template=template,
        seed=derive_seed_from_id(item.work),
        stage=_find_stage_name(state, item),
        is_result_optional=is_result_optional(state, item),
        inputs=[_describe_file(state, file.name, file.digest) for file in all_item_inputs(state.artifacts, item)],
        checkpoint=_find_starting_checkpoint(state, job),
        latest_checkpoint=_describe_file(state, checkpoints.KIND, retained[0].digest) if retained else None,
        version=find_project_version_of_job(state, template, job.version),
        player_versions=_find_player_versions(state, item, template),
        checkouts={project: versions.checkout for project, versions in state.projects().items()},
        no_retry_reason=_explain_why_no_retry_is_needed(state, item),
    )


def _find_job_of_item(state: State, name: str) -> Job:
    item = state.work.get(name)
    if item is None:
        raise Problem(Code.NOT_FOUND, f"no job or work item {name!r} is known; its retention period may have expired")
    if not item.grants:
        raise Problem(Code.CONFLICT, f"work item {name!r} is {item.status} and has had no job that could be rerun")
    failed_jobs = gang_members.list_failed_jobs_since_manual_retry(state.jobs, item)
    return failed_jobs[-1] if failed_jobs else state.jobs[get_last_job_id(item)]


def _require_template(state: State, item: Work) -> Template:
    name = item.spec.template
    if not name:
        problem = "an external worker ran it, so the cluster does not know its command"
    elif item.shares:
        problem = "several lines of a sweep shared its job; name the work item of a line"
    elif name == version_players.TEMPLATE:
        problem = "it is a match between the `play` stages of two code versions, which only a node can run"
    elif (template := state.template(name)) is None:
        problem = f"its template {name} no longer exists"
    else:
        return template
    raise Problem(Code.CONFLICT, f"cannot rerun work item {item.work!r}: {problem}")


def _find_stage_name(state: State, item: Work) -> str:
    template = get_source_template_name(state, item.spec.template)
    names = [
        name
        for config in state.configs().values()
        for name, stage in config.stages.items()
        if stage.template == template
    ]
    return item.spec.work_type if item.spec.work_type in names else next(iter(names), "")


def _describe_file(state: State, name: str, digest: str) -> RerunFile:
    artifact = state.artifacts.get(digest)
    if artifact is None:
        return RerunFile(name, digest, 0, "it has been deleted")
    problem = ""
    if not artifact.holders:
        problem = "no node stores it"
    elif is_artifact_unavailable(state, digest):
        problem = f"the nodes that store it ({', '.join(artifact.holders)}) are unreachable"
    return RerunFile(name, digest, artifact.size_bytes, problem)


def _find_starting_checkpoint(state: State, job: Job) -> RerunFile | None:
    first_job = state.jobs[job.gang.first_job] if job.gang else job
    digest = first_job.resumed.digest if first_job.resumed else ""
    return _describe_file(state, checkpoints.KIND, digest) if digest else None


def _find_player_versions(state: State, item: Work, template: Template) -> dict[str, ProjectVersion | None]:
    project = state.project(template.project)
    versions = project.versions if project is not None else ()
    found = {}
    for side in "ab":
        if prefix := version_players.extract_build_digest_prefix(item.spec.params.get(f"participant_{side}", "")):
            found[side] = next((version for version in versions if version.digest.startswith(prefix)), None)
    return found


def _explain_why_no_retry_is_needed(state: State, item: Work) -> str:
    spec = item.spec
    if item.status in OPEN_WORK or item.status is WorkStatus.COMPLETED:
        return f"{item.work} is {item.status}"
    if obsolete_reason := explain_why_item_is_obsolete(state, item):
        return obsolete_reason
    if spec.gauntlet:
        return f"the test {spec.gauntlet} replaces its failed items, but keeps the code with which it started"
    config = state.config(spec.config)
    is_pipeline_item = get_item_origin(item).purpose in STAGE_PURPOSES
    if config is not None and config.enabled and is_pipeline_item:
        return f"{spec.config} queues its {spec.work_type} stage again after a delay, or as soon as its code changes"
    return ""
