"""Fetches new games to the node that will probably train on them, so that the training job need not wait for them.

Every node derives the same node from the cluster state, so at most one node prefetches the games of a config. A
prefetch never evicts a file, and stops well below the usage at which eviction starts, so the two cannot alternate.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Mapping
from functools import partial
from itertools import islice

from executors.agent.artifacts.node_store import NodeStore
from executors.agent.replica_client import ReplicaClient
from executors.machine.host import Clock
from executors.storage.batches import fetch_small_files
from executors.storage.fetch import FetchFailed
from executors.types import MAX_BATCH_FILES
from statemachine.queries import ResolvedInput, resolve_input
from statemachine.schema.figures import Totals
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

log = logging.getLogger(__name__)

#: Games are prefetched only while the store stays below this fraction of its quota. Eviction frees space down to 95 %.
QUOTA_FRACTION = 0.9
#: A prefetch stays above the low-disk threshold by this fraction of it, so that the node keeps accepting jobs.
DISK_MARGIN_FRACTION = 0.25
#: The number of checks for new games per storage check, on a node that prefetches.
CHECKS_PER_STORAGE_CHECK = 10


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


def _resolve_listed_files(state: State, digests: Iterable[str]) -> list[ResolvedInput]:
    return [resolve_input(state, "", digest) for digest in digests if digest in state.artifacts]


class GamePrefetcher:
    """Prefetches games to one node. Use it from a single event loop."""

    def __init__(self, store: NodeStore, replica: ReplicaClient, clock: Clock) -> None:
        self._store = store
        self._replica = replica
        self._clock = clock
        self._seen_seqs: dict[str, int] = {}
        #: When this node last examined whole training windows, which retries the files that it could not fetch.
        self._windows_examined_s = float("-inf")

    async def prefetch_and_wait(self) -> None:
        """Fetch the games that have appeared since the last call, then wait until the next check is due."""
        await self.prefetch_new_games()
        interval_s = self._store.options.storage_every_s
        # Only a node that is expected to train needs to notice new games quickly.
        await asyncio.sleep(interval_s / CHECKS_PER_STORAGE_CHECK if self._seen_seqs else interval_s)

    async def prefetch_new_games(self) -> None:
        """Attempt to fetch each new game file once. Raises ReplicaError and OSError."""
        now = self._clock.boot_s()

        def list_games(state: State) -> tuple[bool, list[str], dict[str, int]]:
            is_retry_due = now - self._windows_examined_s >= state.artifact_rules.collect_ms / 1000
            return is_retry_due, *list_games_to_prefetch(
                state, self._store.peer, {} if is_retry_due else self._seen_seqs
            )

        is_retry, digests, self._seen_seqs = await self._replica.read(list_games)
        if is_retry:
            self._windows_examined_s = now
        for start in range(0, len(digests), MAX_BATCH_FILES):
            batch = digests[start : start + MAX_BATCH_FILES]
            files = await self._replica.read(partial(_resolve_listed_files, digests=batch))
            if not await fetch_files_that_fit(self._store, files):
                return


async def fetch_files_that_fit(store: NodeStore, files: list[ResolvedInput]) -> bool:
    """Fetch optional files up to the first that does not fit. Return whether all of them fit."""
    measure_room_bytes = partial(measure_room_for_optional_files, store, QUOTA_FRACTION, DISK_MARGIN_FRACTION)
    room_bytes = await store.run_in_disk_pool(measure_room_bytes)
    fitting_files = []
    for file in files:
        room_bytes -= file.size_bytes
        if room_bytes < 0:
            break
        fitting_files.append(file)
    batched = await fetch_small_files(store.transfers, fitting_files, in_background=True)
    for file in fitting_files:
        if file.digest in batched:
            continue
        # A large file takes long, and jobs may have used the room in the meantime.
        if file.size_bytes > await store.run_in_disk_pool(measure_room_bytes):
            return False
        try:
            await store.transfers.fetch_file_without_retry(file.digest, file.size_bytes, file.holders, file.store_nodes)
        except FetchFailed as error:
            log.debug("event=prefetch_waits digest=%s error=%s", file.digest, error)
    return len(fitting_files) == len(files)


def measure_room_for_optional_files(store: NodeStore, quota_fraction: float, disk_margin_fraction: float) -> int:
    """Return the bytes that fit within a fraction of the quota and a margin above the low-disk threshold. Blocks."""
    blobs, reservations = store.blobs, store.blobs.reservations
    room_bytes = reservations.measure_room_bytes() - int(reservations.measure_min_free_bytes() * disk_margin_fraction)
    if not blobs.quota_bytes:
        return room_bytes
    used_bytes = blobs.used_bytes + sum(part.size_bytes for part in (store.projects, store.caches) if part is not None)
    return min(room_bytes, int(blobs.quota_bytes * quota_fraction) - used_bytes)
