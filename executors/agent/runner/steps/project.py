"""Fetches, unpacks and builds a job's project on this node, unless the build already exists."""

from __future__ import annotations

from functools import partial

from executors.agent.runner.steps.build_failures import save_build_log
from executors.agent.runner.steps.inputs import fetch_input_file
from executors.agent.runner.steps.step import JobContext, JobStartError, PreparedJob, release_unrunnable_job
from executors.agent.runner.steps.torch_checks import verify_torch_can_use_gpu
from executors.jobs.project_build import BuildFailed, BuildFailedOnNode, point_template_at_built_code
from executors.storage.fetch import FetchFailed
from executors.storage.tar_extraction import TreeArchiveError


async def fetch_and_build_project_code(runner: JobContext, prepared: PreparedJob) -> None:
    template, version, packed = prepared.template, runner.assignment.version, runner.assignment.packed
    if template is None or not template.project:
        return
    name = template.project
    if version is None or packed is None:
        text = f"project/{name} had no version when the job was assigned; add one with `ringrift-node projects update`"
        raise JobStartError("user", text)
    projects = runner.resources.store.projects
    if projects is None:
        text = f"project {name} cannot be deployed to an SSH host; install a node on the host"
        release_unrunnable_job(runner, version.digest, text, lasting=True)
    runner.report_starting()
    try:
        tree = await runner.stop_requests.await_interruptible_step(
            projects.get_or_build_version(
                version, partial(fetch_input_file, runner, packed), template.defaults.get("python", "")
            )
        )
        await runner.stop_requests.await_interruptible_step(verify_torch_can_use_gpu(runner, template, version, tree))
    except (FetchFailed, BuildFailed, TreeArchiveError, OSError) as error:
        advice = ""  # The remedy for a failed build depends on whether other nodes succeed, so the alerts give it.
        if isinstance(error, BuildFailedOnNode):
            advice = " (the node tries again by itself)"
        if isinstance(error, FetchFailed):
            advice = " (start a node that has a copy, or upload it again with `ringrift-node projects update`)"
            runner.runtime.program_failures.record_fetch_failure(packed)
        if isinstance(error, BuildFailed):
            await save_build_log(runner, error)
        text = f"cannot prepare version {version.digest[:12]} of project {name}{advice}: {error}"
        release_unrunnable_job(runner, version.digest, text)
    prepared.template = point_template_at_built_code(template, version, tree)
