"""Run a template on a node once, outside the queue, to see if it works."""

from __future__ import annotations

from fastapi import APIRouter

from ringrift_cluster.api.context import Services
from ringrift_cluster.api.dependencies import ADMIN, STREAM, Body, CurrentCall
from ringrift_cluster.api.forward import ForwardedResponse, is_other_node, post_to_node
from ringrift_cluster.api.openapi import produces
from ringrift_cluster.api.routing import ApiRoute
from ringrift_cluster.api.trials import TemplateTrial
from ringrift_cluster.api.writes import record_act
from ringrift_cluster.protocol.decoding import decode_setting
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.trials import Try
from statemachine.errors import UNDECODABLE, Code
from statemachine.settings.templates import Template

router = APIRouter(tags=["workload"], route_class=ApiRoute)


@router.post(
    "/workload/try",
    dependencies=[ADMIN, STREAM],
    responses=produces({"application/x-ndjson": "A line for its start, each progress, and its end."}, "unreachable"),
)
async def try_template(call: CurrentCall, body: Body[Try]) -> ForwardedResponse:
    """Run a template on a node, outside the queue.

    It gets a directory, a shim and a verdict like a job of the queue, but takes no slot.

    One at a time on each node. It is stopped, as the cluster would stop it, when nobody reads on.
    """
    services = call.services
    if is_other_node(call, body.node_id):
        return await post_to_node(call, body.node_id, "/workload/try", body)
    files = services.files
    if files.trials is None:
        raise Problem(Code.NOT_FOUND, "this node runs nothing")
    _refuse_a_second(services)
    node, template = services.replica.status().node_id, _template(body)
    await record_act(call, "workload.try", node)
    # Another one may have begun meanwhile.
    _refuse_a_second(services)
    services.trial = trial = TemplateTrial(node, files.trials, template, body, files.program_env_file)
    trial.start()
    return ForwardedResponse(trial.lines(services.process.closing), trial.stop, "application/x-ndjson")


def _refuse_a_second(services: Services) -> None:
    if services.trial is not None and services.trial.is_running():
        raise Problem("busy", "a template is being tried on this node; wait for its end")


def _template(body: Try) -> Template:
    """Raises Problem."""
    try:
        template = decode_setting("template/tried", bytes(body.template).decode())
    except (ValueError, *UNDECODABLE) as error:
        raise Problem(Code.INVALID, f"the template: {error}") from None
    assert isinstance(template, Template)  # the group says so
    return template
