"""The program of a job: its template, its directory, its start."""

from __future__ import annotations

import logging
from typing import NoReturn

import msgspec
from msgspec.structs import replace

from executors.agent.node_programs import TOLD_LEVEL
from executors.agent.reconcile import Phase
from executors.agent.runner.steps.orders import Cancelled
from executors.agent.runner.steps.step import JobContext, NotStarted, Prepared, hand_back
from executors.agent.state_db import StateDbError
from executors.jobs import secrets_file, templates
from executors.jobs.job_dir import BadInputName
from executors.process.shim_client import ShimOrder
from executors.storage.file_copies import NotInstalled
from executors.text.files import BadText
from executors.threads import on_thread
from statemachine.feature_levels import without_later_defaults
from statemachine.queries import Assignment
from statemachine.settings.templates import Template

log = logging.getLogger(__name__)

_encode = msgspec.msgpack.Encoder().encode


async def require_template(runner: JobContext, start: Prepared) -> None:
    if runner.assignment.template is None:
        name = runner.assignment.work.spec.template
        raise NotStarted("user", f"the setting template/{name} does not exist; set it and retry the item")
    start.template = runner.assignment.template


async def make_folder(runner: JobContext, start: Prepared) -> None:
    """Make the job directory with what the program reads, and the order for its shim."""
    context, driver, saved = runner.context, runner.context.driver, runner.assignment.checkpoint
    template = start.template
    assert template is not None  # `require_template`
    try:
        start.order = await on_thread(context.starts, _write_order, runner, template, start)
        packed = context.blobs.path(saved.digest) if saved else None
        await runner.orders.interruptible(driver.populate(runner.folder, start.files, template, packed))
    except NotInstalled as error:
        _lacks(runner, error)
    except (templates.TemplateError, BadInputName, ValueError) as error:
        raise NotStarted("user", str(error)) from error
    except OSError as error:
        raise NotStarted("infrastructure", f"its folder could not be made: {error}") from error


def _lacks(runner: JobContext, error: NotInstalled) -> NoReturn:
    """The machine lacks what the template names. Raises Cancelled and NotStarted."""
    if runner.context.feature_level < TOLD_LEVEL:
        raise NotStarted("user", str(error)) from error
    hand_back(runner, runner.assignment.work.spec.template, str(error), error.paths)


def _write_order(runner: JobContext, template: Template, start: Prepared) -> ShimOrder:
    """Write what the program reads about its item, and fill in its template; blocks."""
    context, assignment = runner.context, runner.assignment
    program = context.driver.program_context(runner.folder)
    paths = runner.folder.prepare(assignment, start.files, template, program)
    order = templates.render(template, assignment.work.spec, runner.job, paths, program.environ)
    return replace(
        order,
        cpus=context.cpus,
        grace_s=runner.grace_s,
        margin_s=context.options.margin_s,
        max_log_bytes=context.options.max_log_bytes,
    )


async def start_program(runner: JobContext, start: Prepared) -> None:
    """Start the shim with the program, on record before and after. Raises NotStarted."""
    context, driver, path = runner.context, runner.context.driver, runner.folder.path
    assert start.order is not None  # `make_folder`
    begun_s = context.clock.boot_s()
    lease_ends_s = context.heard_s + runner.job.lease_ms / 1000
    assignment = _encode_assignment(runner.assignment)
    intended = (*runner.key, assignment, str(path), context.boot_id, begun_s)
    try:
        await on_thread(context.starts, context.state_db.intend, *intended)
    except StateDbError as error:
        raise NotStarted("infrastructure", f"its start could not be recorded: {error}") from error
    try:
        file = context.options.program_env_file
        secrets = await on_thread(context.starts, secrets_file.read, file) if file is not None else {}
        process = await driver.start(path, start.order, lease_ends_s, secrets)
    except BadText as error:
        runner.release(str(error))  # the node tells it, and takes no work until then
        raise Cancelled(runner.orders.cancel_reason) from error
    except NotInstalled as error:
        _lacks(runner, error)
    except OSError as error:
        raise NotStarted("infrastructure", f"its shim could not be started: {error}") from error
    try:
        await on_thread(context.starts, context.state_db.handle, *runner.key, process)
    except StateDbError as error:
        # The item goes back to the queue, so no program of it may run on unrecorded.
        await driver.end(path, process)
        text = f"its start could not be recorded, so it was ended: {error}"
        raise NotStarted("infrastructure", text) from error
    runner.process, runner.phase = process, Phase.RUNNING
    if runner.restarts.failure is None:
        runner.started_at_s = begun_s
        context.started += 1
        log.debug("event=job_started job=%s fence=%d pid=%d", *runner.key, process.pid)
    else:
        context.restarted += 1
        count = runner.restarts.count
        log.info("event=job_restarted job=%s fence=%d restart=%d pid=%d", *runner.key, count, process.pid)
    # Orders that came while the shim was being started:
    if runner.orders.disowned:
        runner.kill()
    elif runner.orders.release_reason:
        runner.stop("asked")


def _encode_assignment(assignment: Assignment) -> bytes:
    """So that a node that goes back to an earlier release, which refuses unknown fields, takes its jobs over."""
    template = assignment.template and without_later_defaults(assignment.template)
    return _encode(replace(assignment, template=template))
