"""Steps that check a job's template, create its directory and start its process."""

from __future__ import annotations

import logging
import sysconfig
from typing import NoReturn

import msgspec
from msgspec.structs import replace

from executors.agent.reconcile import LocalJobPhase
from executors.agent.runner.steps.caches import choose_cache_directory_name
from executors.agent.runner.steps.commands import build_command_not_found_error
from executors.agent.runner.steps.step import JobContext, JobStartError, PreparedJob, release_unrunnable_job
from executors.agent.runner.steps.stop_requests import JobPreparationCancelled
from executors.agent.state_db import StateDbError
from executors.engines import learner_libraries
from executors.jobs import secrets_file, templates
from executors.jobs.environment import build_interface_env_variables
from executors.jobs.job_dir import BadInputName
from executors.process.shim_client import ShimJobSpec
from executors.storage.file_copies import ProgramNotInstalled
from executors.text.files import InvalidTextError
from executors.threads import run_in_thread_pool
from executors.tracking.source_reader import LOSS_KEYWORDS
from statemachine.settings.templates import Template

log = logging.getLogger(__name__)


async def fail_if_job_template_missing(runner: JobContext, prepared: PreparedJob) -> None:
    if runner.assignment.template is None:
        name = runner.assignment.work.spec.template
        raise JobStartError("user", f"the setting template/{name} does not exist; set it and retry the item")
    prepared.template = runner.assignment.template


async def create_job_dir(runner: JobContext, prepared: PreparedJob) -> None:
    """Create the job directory with the job's input files, and build the instructions for its shim."""
    resources, driver, checkpoint = runner.resources, runner.resources.driver, runner.assignment.checkpoint
    template = prepared.template
    assert template is not None  # Checked by `fail_if_job_template_missing`.
    cache_name = choose_cache_directory_name(runner)
    try:
        prepared.order = await run_in_thread_pool(
            resources.start_pool, _write_job_files_and_render_command, runner, template, prepared, cache_name
        )
        checkpoint_archive = resources.store.blobs.path(checkpoint.digest) if checkpoint else None
        await runner.stop_requests.await_interruptible_step(
            driver.populate_job_dir(runner.folder, prepared.files, template, checkpoint_archive)
        )
    except ProgramNotInstalled as error:
        _handle_missing_program(runner, error)
    except (templates.TemplateError, BadInputName, ValueError) as error:
        raise JobStartError("user", str(error)) from error
    except OSError as error:
        raise JobStartError("infrastructure", f"cannot create the job directory: {error}") from error


def _handle_missing_program(runner: JobContext, error: ProgramNotInstalled) -> NoReturn:
    """Release or fail a job whose program is missing here. Always raises JobPreparationCancelled or JobStartError."""
    if command := runner.assignment.work.command:
        raise build_command_not_found_error(command.argv[0], runner.job.peer) from error
    release_unrunnable_job(runner, runner.assignment.work.spec.template, str(error), error.paths)


def _require_libraries_of_builtin_program(runner: JobContext, template: Template) -> None:
    """Raise ProgramNotInstalled if the job's interpreter is known to lack a package extra. Blocking."""
    resources = runner.resources
    has_own_interpreter = "python" in template.defaults or "python" in runner.assignment.work.spec.params
    has_node_interpreter = template.argv[:1] == ("{python}",) and not has_own_interpreter
    is_ssh_host = bool(resources.identity.store_peer)
    may_have_other_path = is_ssh_host or "PYTHONPATH" in template.env or resources.options.program_env_file is not None
    reads_files_on_cpu = bool(runner.assignment.work.spec.inputs) and not runner.job.gpus
    required_libraries = learner_libraries.list_required_libraries(template.argv, reads_files_on_cpu=reads_files_on_cpu)
    if not required_libraries or not has_node_interpreter or may_have_other_path:
        return
    if missing := [name for name in learner_libraries.list_missing_libraries() if name in required_libraries]:
        extra = learner_libraries.choose_required_extra(template.argv)
        # The node takes these jobs again as soon as the library appears.
        path = f"{sysconfig.get_path('platlib')}/{missing[-1]}"
        text = learner_libraries.describe_missing_libraries(resources.peer, missing, extra, is_remote=False)
        raise ProgramNotInstalled(text, [path])


def _write_job_files_and_render_command(
    runner: JobContext, template: Template, prepared: PreparedJob, cache_name: str
) -> ShimJobSpec:
    """Write the files that describe the work item to the job process, and render the template. Blocking."""
    resources, assignment = runner.resources, runner.assignment
    _require_libraries_of_builtin_program(runner, template)
    program = resources.driver.build_program_context(runner.folder, cache_name)
    paths = runner.folder.prepare(assignment, prepared.files, template, program)
    gang_variables = build_interface_env_variables(resources.options.gang_interface) if runner.job.gang else {}
    order = templates.render_job_command(
        template, assignment.work.spec, runner.job, paths, {**program.environ, **gang_variables}
    )
    return replace(
        order,
        cpus=resources.cpus,
        sample_memory=True,
        reserved_bytes=runner.job.needs.ram_bytes,
        grace_s=runner.grace_s,
        margin_s=resources.options.margin_s,
        max_log_bytes=resources.options.max_log_bytes,
        log_keywords=(*order.log_keywords, *(LOSS_KEYWORDS if runner.losses is not None else ())),
    )


async def start_program(runner: JobContext, prepared: PreparedJob) -> None:
    """Start the job process under a shim, recording the start in the state database before and after.

    Raises JobStartError and JobPreparationCancelled.
    """
    resources, driver, path = runner.resources, runner.resources.driver, runner.folder.path
    assert prepared.order is not None  # Set by `create_job_dir`.
    start_s = resources.clock.boot_s()
    # The cluster has just permitted a command's only start, which after an outage can precede the first heartbeat.
    is_permitted = runner.assignment.work.command and runner.job.outlasts_lease
    lease_ends_s = (start_s if is_permitted else runner.runtime.last_heartbeat_s) + runner.job.lease_ms / 1000
    assignment = msgspec.msgpack.encode(runner.assignment)
    start_record = (*runner.key, assignment, str(path), resources.boot_id, start_s)
    try:
        await run_in_thread_pool(resources.start_pool, resources.state_db.record_job_before_start, *start_record)
    except StateDbError as error:
        raise JobStartError("infrastructure", f"cannot record the job's start: {error}") from error
    try:
        env_file = resources.options.program_env_file
        secrets = (
            await run_in_thread_pool(resources.start_pool, secrets_file.read_secrets_file, env_file)
            if env_file is not None
            else {}
        )
        process = await driver.start_shim(path, prepared.order, lease_ends_s, secrets)
    except InvalidTextError as error:
        runner.release_to_cluster(str(error))  # The node reports this error and accepts no jobs until it is fixed.
        raise JobPreparationCancelled(runner.stop_requests.cancel_reason) from error
    except ProgramNotInstalled as error:
        _handle_missing_program(runner, error)
    except OSError as error:
        raise JobStartError("infrastructure", f"cannot start the job's shim process: {error}") from error
    try:
        await run_in_thread_pool(resources.start_pool, resources.state_db.record_shim_process, *runner.key, process)
    except StateDbError as error:
        # The work item will be requeued, so its unrecorded process must not keep running.
        await driver.kill_shim_and_job(path, process)
        message = f"the job was killed because its start could not be recorded: {error}"
        raise JobStartError("infrastructure", message) from error
    runner.process, runner.phase = process, LocalJobPhase.RUNNING
    if runner.restarts.failure is None:
        runner.started_at_s = start_s
        runner.runtime.started_jobs += 1
        log.debug("event=job_started job=%s fence=%d pid=%d", *runner.key, process.pid)
    else:
        runner.runtime.restarted_jobs += 1
        restart_count = runner.restarts.count
        log.info("event=job_restarted job=%s fence=%d restart=%d pid=%d", *runner.key, restart_count, process.pid)
    # Apply any request that arrived while the shim was starting.
    if runner.stop_requests.disowned:
        runner.kill()
    elif runner.stop_requests.release_reason:
        runner.stop("asked")
