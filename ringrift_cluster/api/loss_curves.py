"""Finds the loss curves of a training job: in its stored file, or else in the recording on the job's node."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from urllib.parse import urlencode

from fastapi import Response

from executors.tracking import tensorboard
from executors.tracking.reader import build_loss_curves
from executors.tracking.recorder import derive_training_run_name
from ringrift_cluster.api.call import RequestContext
from ringrift_cluster.api.context import NodeFileServices
from ringrift_cluster.api.file_arrival import fetch_file_and_wait
from ringrift_cluster.api.forward import ForwardedRequest, forward_request, is_other_node, to_streaming_response
from ringrift_cluster.api.reads import read_state
from ringrift_cluster.protocol.jobs import JobLosses
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.relay.asgi_request import RELAYED_CALLER
from statemachine.artifacts.loss_files import find_newest_loss_file
from statemachine.artifacts.result_copies import get_store_node
from statemachine.cluster.reliability import is_node_reliable
from statemachine.errors import Code
from statemachine.schema.artifacts import Artifact
from statemachine.schema.jobs import Job
from statemachine.state import State
from statemachine.work.availability import find_object_store_proxy_nodes

#: A larger file is not read, because no agent has written it.
MAX_FILE_BYTES = 16 * 1024 * 1024
#: A dead node becomes suspect only after a while. All attempts together must end before the client gives up.
RESPONSE_WAIT_S, MAX_ASKED_NODES = 2.0, 3
#: `losses` sends a request for each run, and only the first should wait for a node that does not respond.
SILENCE_MEMORY_S = 10.0


@dataclass(frozen=True)
class _CurveSources:
    config: str
    work: str
    #: The digest of the job's loss file, even if that file has expired. Empty if the job has stored none.
    digest: str
    #: The node that has recorded the curves. Empty if the job has been deleted.
    recording_node: str
    #: The nodes that are worth asking, best first.
    nodes: list[str]
    is_in_bucket: bool
    #: The response if no source has the curves.
    problem: Problem


async def serve_loss_curves(call: RequestContext, job_id: str, max_points: int) -> JobLosses | Response:
    """Respond from this node's disk, another node or a bucket. Raises Problem."""
    sources = await read_state(call, lambda state: _find_curve_sources(state, job_id))
    files, is_relayed = call.services.files, RELAYED_CALLER in call.scope
    is_recorded_here = sources.recording_node == call.services.replica.status().node_id
    report = await asyncio.to_thread(_read_local_curves, files, sources, max_points, is_recorded_here=is_recorded_here)
    if report.losses or (not sources.digest and (is_recorded_here or is_relayed)):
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
    files: NodeFileServices, sources: _CurveSources, max_points: int, *, is_recorded_here: bool
) -> JobLosses:
    contents = files.blobs.read_small_file(sources.digest, MAX_FILE_BYTES) if sources.digest else None
    points, _ = tensorboard.decode_points(contents or b"")
    if not points and is_recorded_here:
        points = files.losses.read_points(sources.config, sources.work)
    run = derive_training_run_name(sources.config, sources.work)
    started_ms = round(points[0].at_s * 1000) if points else 0
    return JobLosses(sources.config, run, started_ms, build_loss_curves(points, max_points))


def _find_curve_sources(state: State, job_id: str) -> _CurveSources:
    job = state.jobs.get(job_id)
    file = state.artifacts.get(job.loss_file or "") if job else find_newest_loss_file(state, job_id)
    if file is not None:
        return _find_sources_of_file(state, file, get_store_node(state, job) if job else "")
    if job is not None:
        return _find_sources_of_recording(state, job)
    raise Problem(
        Code.NOT_FOUND, f"no job {job_id!r} is known, and no loss curves are stored for it; they may have expired"
    )


def _find_sources_of_file(state: State, file: Artifact, recording_node: str) -> _CurveSources:
    # A worker is more likely than a voter to have just disappeared.
    holders = sorted(file.holders, key=lambda name: (name in file.doubted, name not in state.index.voter_peers))
    peers = filter(None, map(state.peers.get, dict.fromkeys([*holders, recording_node])))
    nodes = [peer.peer for peer in peers if is_node_reliable(peer)]
    if holders:
        problem = _build_unreachable_problem(" or ".join(holders))
    else:
        problem = Problem(Code.NOT_FOUND, "the loss curves are lost, because no node has a copy of their file")
    is_in_bucket = bool(find_object_store_proxy_nodes(state, file))
    return _CurveSources(file.config, file.name, file.digest, recording_node, nodes, is_in_bucket, problem)


def _find_sources_of_recording(state: State, job: Job) -> _CurveSources:
    node = get_store_node(state, job)
    peer = state.peers.get(node)
    if job.loss_file:
        problem = Problem(
            Code.NOT_FOUND, "the loss curves have expired; only recent runs and retained models have them"
        )
    elif peer is None or (peer.ephemeral and peer.left):
        problem = Problem(Code.NOT_FOUND, f"the loss curves were only on {node}, which is not part of the cluster")
    else:
        problem = _build_unreachable_problem(node)
    nodes = [node] if peer is not None and is_node_reliable(peer) else []
    return _CurveSources(job.config, job.work, job.loss_file or "", node, nodes, is_in_bucket=False, problem=problem)


def _build_unreachable_problem(holders: str) -> Problem:
    return Problem("unreachable", f"the loss curves cannot be read from {holders}; see `ringrift-node nodes`")
