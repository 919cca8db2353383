"""The step that obtains the values of a job's environment variables."""

from __future__ import annotations

from msgspec.structs import replace

from executors.agent.program_secrets import UnknownSecretError
from executors.agent.runner.steps.step import JobContext, JobStartError, PreparedJob
from executors.agent.runner.steps.stop_requests import JobPreparationCancelled
from statemachine.replica import ReplicaError


async def resolve_job_secrets(runner: JobContext, prepared: PreparedJob) -> None:
    """Run this before any slow step, because a voter serves only the values of the template's current version."""
    template, command, secrets = prepared.template, runner.assignment.work.command, runner.resources.secrets
    assert template is not None  # Checked by `fail_if_job_template_missing`.
    try:
        prepared.template = replace(template, env=await secrets.resolve_variables(template.env))
        if command:
            prepared.command_variables = await secrets.resolve_variables(command.env)
    except UnknownSecretError as error:
        raise JobStartError("user", str(error)) from error
    except ReplicaError as error:
        runner.release_to_cluster(f"cannot read the job's variables from a voter: {error}")
        raise JobPreparationCancelled(runner.stop_requests.cancel_reason) from error
