"""Fetches the model of a node's next self-play job while the current job still runs."""

from __future__ import annotations

from functools import partial
from itertools import islice

from executors.agent.artifacts.node_store import NodeStore
from executors.agent.artifacts.prefetch import fetch_files_that_fit
from executors.agent.replica_client import ReplicaClient
from statemachine.commands.origins import Purpose
from statemachine.origins import has_purpose
from statemachine.queries import ResolvedInput, resolve_input
from statemachine.schema.jobs import Actual
from statemachine.state import State
from statemachine.work.training_nodes import could_run_stage_when_idle

#: The pipeline's item is sought among this many pending items, because users' items can precede it.
MAX_EXAMINED_ITEMS = 32


def list_models_to_prefetch(state: State, name: str) -> list[ResolvedInput]:
    """Return the missing inputs of the next self-play item of each config whose jobs run on a node.

    The models of other configs, and candidates that may be rejected, would often be downloaded in vain.
    """
    jobs = [state.jobs[job] for job in state.index.live_jobs_of(name)]
    if name not in state.peers or any(job.actual is not Actual.RUNNING for job in jobs):
        return []  # A job that already waits for its inputs comes first.
    digests: dict[str, None] = {}
    for key in sorted({job.config for job in jobs}):
        config = state.config(key)
        if config is not None and could_run_stage_when_idle(state, key, config, "selfplay", state.peers[name]):
            digests |= dict.fromkeys(_list_inputs_of_next_selfplay_item(state, key))
    held = state.index.digests_by_holder.get(name, ())
    return [resolve_input(state, "", digest) for digest in digests if digest in state.artifacts and digest not in held]


def _list_inputs_of_next_selfplay_item(state: State, key: str) -> tuple[str, ...]:
    group = state.index.group("selfplay", key)
    if group is None:
        return ()
    items = (state.work[name] for _, _, name in islice(group.queue, MAX_EXAMINED_ITEMS))
    return next((item.reads for item in items if has_purpose(item, Purpose.SELFPLAY)), ())


async def prefetch_models(store: NodeStore, replica: ReplicaClient) -> None:
    """Attempt to fetch each missing model once, if it fits. Raises ReplicaError and OSError."""
    if files := await replica.read(partial(list_models_to_prefetch, name=store.peer)):
        await fetch_files_that_fit(store, files)
