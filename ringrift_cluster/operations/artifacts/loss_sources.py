"""Finds the nodes and buckets that have the loss curves of a training job."""

from __future__ import annotations

from dataclasses import dataclass

from ringrift_cluster.protocol.problems import Problem
from statemachine.artifacts.loss_files import find_loss_file
from statemachine.artifacts.result_copies import get_store_node
from statemachine.cluster.reliability import is_node_reliable
from statemachine.errors import Code
from statemachine.schema.artifacts import Artifact
from statemachine.schema.jobs import Job
from statemachine.state import State
from statemachine.work.availability import find_object_store_proxy_nodes


@dataclass(frozen=True)
class CurveSources:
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


def find_curve_sources(state: State, job_id: str) -> CurveSources:
    job = state.jobs.get(job_id)
    file = state.artifacts.get(job.loss_file or "") if job else find_loss_file(state, job_id)
    if file is not None:
        return _find_sources_of_file(state, file, get_store_node(state, job) if job else "")
    if job is not None:
        return _find_sources_of_recording(state, job)
    raise Problem(
        Code.NOT_FOUND, f"no job {job_id!r} is known, and no loss curves are stored for it; they may have expired"
    )


def _find_sources_of_file(state: State, file: Artifact, recording_node: str) -> CurveSources:
    # A worker is more likely than a voter to have just disappeared.
    holders = sorted(file.holders, key=lambda name: (name in file.doubted, name not in state.index.voter_peers))
    peers = filter(None, map(state.peers.get, dict.fromkeys([*holders, recording_node])))
    nodes = [peer.peer for peer in peers if is_node_reliable(peer)]
    if holders:
        problem = _build_unreachable_problem(" or ".join(holders))
    else:
        problem = Problem(Code.NOT_FOUND, "the loss curves are lost, because no node has a copy of their file")
    is_in_bucket = bool(find_object_store_proxy_nodes(state, file))
    return CurveSources(file.config, file.name, file.digest, recording_node, nodes, is_in_bucket, problem)


def _find_sources_of_recording(state: State, job: Job) -> CurveSources:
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
    return CurveSources(job.config, job.work, job.loss_file or "", node, nodes, is_in_bucket=False, problem=problem)


def _build_unreachable_problem(holders: str) -> Problem:
    return Problem("unreachable", f"the loss curves cannot be read from {holders}; see `ringrift-node nodes`")
