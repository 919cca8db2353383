"""Chooses the files that a node fetches before its jobs need them. `optional_copies` fetches the files.

New games go to the node that will probably train on them. Every node derives the same node from the cluster state, so
at most one node prefetches the games of a config. The model of a node's next self-play job arrives while the current
job still runs.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from itertools import islice

from statemachine.commands.origins import Purpose
from statemachine.origins import has_purpose
from statemachine.schema.figures import Totals
from statemachine.schema.jobs import Actual
from statemachine.schema.peers import Peer
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.work.training_nodes import (
    could_run_stage_when_idle,
    find_previous_node,
    get_work_type_that_reads_games,
)
from statemachine.work.window import totals_with_shared_games, trainable_game_files
from statemachine.work.window_size import count_window_games

#: The pipeline's item is sought among this many pending items, because users' items can precede it.
MAX_EXAMINED_ITEMS = 32


def _could_read_games_when_idle(state: State, key: str, config: GameConfig, peer: Peer) -> bool:
    return could_run_stage_when_idle(state, key, config, get_work_type_that_reads_games(config), peer)


def predict_training_node(state: State, key: str, config: GameConfig) -> str | None:
    """Return the node that will probably read a config's games next, or None if nothing favours one node.

    That is the previous node, which the scheduler prefers, or else the only suitable node.
    """
    if previous_node := find_previous_node(state, key, config, get_work_type_that_reads_games(config)):
        return previous_node
    is_suitable = partial(_could_read_games_when_idle, state, key, config)
    suitable_nodes = list(islice(filter(is_suitable, state.peers.values()), 2))
    return suitable_nodes[0].peer if len(suitable_nodes) == 1 else None


def list_configs_to_prefetch(state: State, name: str) -> list[str]:
    """Return the configs whose next training job will probably run on this node."""
    peer = state.peers.get(name)
    if peer is None:
        return []
    return [
        key
        for key, config in state.configs().items()
        # The first test spares most nodes of a large cluster the search for a suitable node.
        if config.enabled
        and _could_read_games_when_idle(state, key, config, peer)
        and predict_training_node(state, key, config) == name
    ]


def list_games_to_prefetch(state: State, name: str, seen_seqs: Mapping[str, int]) -> tuple[list[str], dict[str, int]]:
    """Return the digests of the games that a node should prefetch, newest first, and the next value of `seen_seqs`.

    `seen_seqs` has the newest file that an earlier call examined, by config. Only newer files are returned.
    """
    held = state.index.digests_by_holder.get(name, ())
    digests: dict[str, None] = {}
    newest_seqs = {}
    for key in list_configs_to_prefetch(state, name):
        seen_seq = newest_seqs[key] = seen_seqs.get(key, 0)
        totals = totals_with_shared_games(state, key) or Totals(key)
        remaining_games = count_window_games(state, key, state.configs()[key], totals)
        for seq, digest, _, game_count, _, _ in trainable_game_files(state, key):
            if seq <= seen_seq or remaining_games <= 0:
                break
            newest_seqs[key] = max(newest_seqs[key], seq)
            remaining_games -= game_count
            if digest not in held:
                digests[digest] = None
    return list(digests), newest_seqs


def list_models_to_prefetch(state: State, name: str) -> list[str]:
    """Return the digests of the missing inputs of the next self-play item of each config that runs on a node.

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
    return [digest for digest in digests if digest in state.artifacts and digest not in held]


def _list_inputs_of_next_selfplay_item(state: State, key: str) -> tuple[str, ...]:
    group = state.index.group("selfplay", key)
    if group is None:
        return ()
    items = (state.work[name] for _, _, name in islice(group.queue, MAX_EXAMINED_ITEMS))
    return next((item.reads for item in items if has_purpose(item, Purpose.SELFPLAY)), ())
