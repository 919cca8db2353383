"""Finds the loss curves of a training job: in its stored file, or else in the recording on the job's node."""

from __future__ import annotations

import asyncio
from urllib.parse import urlencode

from fastapi import Response

from executors.tracking import tensorboard
from executors.tracking.curve_names import is_loss_name
from executors.tracking.reader import build_loss_curves, find_omitted_description
from executors.tracking.run_directories import derive_training_run_name
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.context import NodeFileServices
from ringrift_cluster.api.file_arrival import fetch_file_and_wait
from ringrift_cluster.api.forward import ForwardedRequest, forward_request, is_other_node, to_streaming_response
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.operations.artifacts.loss_sources import (
    CurveSources,
    find_curve_sources,
)
from ringrift_cluster.protocol.jobs import JobLosses
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER

#: A larger file is not read, because no agent has written it.
MAX_FILE_BYTES = 16 * 1024 * 1024
#: A dead node becomes suspect only after a while. All attempts together must end before the client gives up.
RESPONSE_WAIT_S, MAX_ASKED_NODES = 2.0, 3
#: `losses` sends a request for each run, and only the first few should wait for a node that does not respond.
SILENCE_MEMORY_S = 10.0


async def serve_loss_curves(call: RequestContext, job_id: str, max_points: int) -> JobLosses | Response:
    """Respond from this node's disk, another node or a bucket. Raises Problem."""
    sources = await read_state(call, lambda state: find_curve_sources(state, job_id))
    files, is_relayed = call.services.files, RELAYED_CALLER in call.scope
    is_recorded_here = sources.recording_node == call.services.replica.status().node_id
    report = await asyncio.to_thread(_read_local_curves, files, sources, max_points, is_recorded_here=is_recorded_here)
    if report.curves or (not sources.digest and (is_recorded_here or is_relayed)):
        return report
    problem = sources.problem
    if is_relayed:
        raise problem
    request = ForwardedRequest("GET", f"/jobs/{job_id}/losses", urlencode({"most": max_points}))
    services = call.services
    now_s = services.monotonic_s()
    services.silent_nodes = {node: until_s for node, until_s in services.silent_nodes.items() if until_s > now_s}
    nodes = [node for node in sources.nodes if is_other_node(call, node) and node not in services.silent_nodes]
    for node in nodes[:MAX_ASKED_NODES]:
        try:
            async with asyncio.timeout(RESPONSE_WAIT_S):
                return to_streaming_response(await forward_request(call, node, request))
        except TimeoutError:
            services.silent_nodes[node] = services.monotonic_s() + SILENCE_MEMORY_S
        except Problem as error:
            problem = error
    if sources.is_in_bucket and await fetch_file_and_wait(files, sources.digest):
        return await asyncio.to_thread(_read_local_curves, files, sources, max_points, is_recorded_here=False)
    raise problem


def _read_local_curves(
    files: NodeFileServices, sources: CurveSources, max_points: int, *, is_recorded_here: bool
) -> JobLosses:
    contents = files.blobs.read_small_file(sources.digest, MAX_FILE_BYTES) if sources.digest else None
    points, _ = tensorboard.decode_points(contents or b"")
    if not points and is_recorded_here:
        points = files.losses.read_points(sources.config, sources.work)
    run = derive_training_run_name(sources.config, sources.work)
    started_ms = round(points[0].at_s * 1000) if points else 0
    curves = build_loss_curves(points, max_points)
    losses = {name: curve for name, curve in curves.items() if is_loss_name(name)}
    scalars = {name: curve for name, curve in curves.items() if name not in losses}
    return JobLosses(sources.config, run, started_ms, losses, scalars, find_omitted_description(points))
