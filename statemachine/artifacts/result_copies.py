"""Decides which outputs need a second copy before their job completes, and where that copy goes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from statemachine.artifacts.durability import Durability, configured_copies, is_permanent_node
from statemachine.artifacts.last_copies import list_permanent_nodes_to_upload_to
from statemachine.artifacts.placement import compute_free_storage_bytes
from statemachine.artifacts.registry import add_holder
from statemachine.artifacts.result_space import is_full_of_results
from statemachine.cluster.reliability import is_node_reliable
from statemachine.commands.artifacts import AddHolder
from statemachine.feature_levels import OUTPUT_UPLOADS
from statemachine.schema.artifacts import SWEEP_RESULTS, TRAINING_STATE
from statemachine.schema.jobs import Job, OutputUpload
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.txn import Txn
from statemachine.types import Output
from statemachine.work import chains
from statemachine.work.availability import REACHABLE


class UploadTarget(NamedTuple):
    """A node or an object store that can take the second copy of an output."""

    name: str
    #: Empty for an object store.
    address: str = ""
    must_fetch: bool = False
    #: Lower is better. Among targets of one rank, the sender may prefer the fastest.
    rank: tuple[bool, ...] = ()


def get_store_node(state: State, job: Job) -> str:
    """Return the node that stores a job's files, which is the gateway for an SSH host."""
    ssh_host = state.host(job.peer)
    return ssh_host.gateway if ssh_host is not None else job.peer


def select_irreplaceable_outputs(state: State, work: Work, job: Job, outputs: Sequence[Output]) -> list[Output]:
    """Return a job's models, training states and sweep results, unless the settings ask for no further copy of them."""
    if not state.cluster.supports(OUTPUT_UPLOADS):
        return []
    copies_on_storage = int(get_store_node(state, job) in Durability(state).permanent_storage)
    selected = []
    for output in outputs:
        # A later stage turns the files of a training job into the model.
        kind = "model" if output.kind != TRAINING_STATE and chains.has_later_stage(state, work) else output.kind
        if kind in ("model", TRAINING_STATE, SWEEP_RESULTS) and configured_copies(state, kind) > copies_on_storage:
            selected.append(output)
    return selected


def list_upload_targets(state: State, job: Job, output: Output) -> list[UploadTarget]:
    """Return the targets for an irreplaceable output, best first: storage nodes, voters, buckets, other machines.

    Nodes that are unreliable, drained or full come last. Every node can reach the voters, but a follower may be behind
    NAT, so a follower fetches the outputs of a voter.
    """
    source = get_store_node(state, job)
    voters = state.index.voter_peers
    storage_nodes = list_permanent_nodes_to_upload_to(state, output.digest)
    storage = {peer.peer: peer for peer in storage_nodes if is_permanent_node(state, peer)}
    nodes = storage | {peer.peer: peer for peer in Durability(state).permanent_nodes if peer.status in REACHABLE}
    nodes.pop(source, None)
    buckets = [store for store in sorted(state.index.store_nodes) if source in state.index.store_nodes[store]]

    def rank_target(target: UploadTarget) -> tuple[bool, bool, bool, bool]:
        peer = nodes.get(target.name)
        if peer is None:
            return False, False, False, True
        may_refuse = bool(peer.facts.not_ready) or compute_free_storage_bytes(state, peer) < output.size_bytes
        may_refuse |= output.kind == SWEEP_RESULTS and is_full_of_results(state, peer, output.size_bytes)
        return not is_node_reliable(peer), peer.draining, may_refuse, peer.peer not in storage

    targets = [UploadTarget(store) for store in buckets]
    for name, peer in nodes.items():
        must_fetch = source in voters and name not in voters
        if must_fetch or peer.address:
            targets.append(UploadTarget(name, peer.address, must_fetch))
    return [target._replace(rank=rank_target(target)) for target in sorted(targets, key=rank_target)]


def register_uploaded_copies(txn: Txn, job: Job, upload: OutputUpload) -> None:
    """Add the targets of a completed job's uploads as holders, except for nodes that were removed since."""
    source = get_store_node(txn.state, job)
    for output in job.outputs:
        target = upload.copies.get(output.digest, "")
        is_own_bucket = source in txn.state.index.store_nodes.get(target, ())
        # A job must not vouch for another node's copy of a file that the cluster already had.
        is_new_file = txn.artifacts.require(output.digest).job == job.job
        if is_new_file and (target in txn.peers.rows or is_own_bucket):
            add_holder(txn, AddHolder(output.digest, target))
