"""Route that tests a job template by running it once on a node, outside the work queue."""

from __future__ import annotations

from executors.agent.interactive.trial_gpus import choose_trial_gpus_of_node
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.context import Services
from ringrift_cluster.api.dependencies import ADMIN, STREAM
from ringrift_cluster.api.forward import ForwardedResponse, is_other_node, post_to_node
from ringrift_cluster.api.openapi import declare_response_media
from ringrift_cluster.api.router import Router
from ringrift_cluster.api.trials import TemplateTrial
from ringrift_cluster.api.writes import record_audit_event
from ringrift_cluster.operations.settings.setting_writes import decode_trial_template
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.trials import Try
from statemachine.errors import Code
from statemachine.types import Needs

router = Router("workload")


@router.post(
    "/workload/try",
    dependencies=[ADMIN, STREAM],
    responses=declare_response_media(
        {"application/x-ndjson": "One line each for the start, every progress update, and the result."}, "unreachable"
    ),
)
async def try_template(call: RequestContext, body: Try) -> ForwardedResponse:
    """Run a job template once on a node, outside the work queue.

    Like a queued job, the trial run has a working directory, a shim process and an outcome, but it does not occupy a
    job slot. If the template needs GPUs, it gets those of the node, preferably ones that no job is using.

    Each node runs one trial at a time. If the client disconnects, the trial is stopped in the same way as a regular
    job.
    """
    services = call.services
    if is_other_node(call, body.node_id):
        return await post_to_node(call, body.node_id, "/workload/try", body)
    files = services.files
    if files.trials is None:
        raise Problem(Code.NOT_FOUND, "cannot run the template: this node runs no jobs")
    _reject_concurrent_trial(services)
    node, template = services.replica.status().node_id, decode_trial_template(body)
    needs = template.needs or Needs()
    gpus = await services.replica.read(lambda state: choose_trial_gpus_of_node(state, node, needs))
    await record_audit_event(call, "workload.try", node)
    # Check again, because another trial may have started during the awaits.
    _reject_concurrent_trial(services)
    services.trial = trial = TemplateTrial(node, files.trials, template, body, files.program_env_file, gpus.value)
    trial.start()
    return ForwardedResponse(trial.stream_event_lines(services.process.closing), trial.stop, "application/x-ndjson")


def _reject_concurrent_trial(services: Services) -> None:
    if services.trial is not None and services.trial.is_running():
        raise Problem("busy", "another template trial is running on this node; wait for it to finish")
