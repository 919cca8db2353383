"""Keeps the last rating fit of each config, and decides when the next fit runs.

A request for a short history waits for a fit of the current results. A request for a long history gets the last fit,
and starts the next one in the background if that is due.
"""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections import ChainMap, defaultdict
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from ringrift_cluster.controllers.evaluation.rating_estimates import estimate_new_champions
from ringrift_cluster.controllers.evaluation.rating_fit import RatingFit
from ringrift_cluster.controllers.evaluation.rating_sources import Family, RatingSource, identify_family
from ringrift_cluster.controllers.experiments.branch_snapshots import ConfigWithBranches, snapshot_config_and_branches
from statemachine.evaluation.elo import copy_result_rows, get_results_version
from statemachine.query_results import Ranking
from statemachine.replica import Replica, ReplicaError, Stale
from statemachine.schema.models import Model
from statemachine.state import State
from statemachine.tallies import ConfigResults

log = logging.getLogger("ringrift.ratings")

#: Fits compete with the consensus thread for the GIL, so they pause for this multiple of their CPU time.
PAUSE_FACTOR = 29
#: Requests that can omit ratings wait only during this first part of a config's first fit.
FIRST_FIT_WAIT_S = 1.0
FAILURE_PAUSE_S = 60.0
#: An outdated fit is discarded when the next one has been due for this long, because nobody asked or because it failed.
MAX_OVERDUE_S = 900.0


class ConfigRatings(NamedTuple):
    """The ratings that a node can serve for one config."""

    source: RatingSource
    #: None until the first fit of a long history has finished.
    fit: RatingFit | None
    #: The champions that are newer than the fit, by digest.
    estimates: dict[str, Ranking]
    is_outdated: bool
    #: The config and its branches at the time of an outdated fit.
    fitted_branches: ConfigWithBranches | None = None

    @property
    def by_model(self) -> Mapping[str, Ranking]:
        """The fitted or estimated rankings by digest, including those of the config's parent and branches."""
        fitted = self.fit.by_model if self.fit else {}
        return ChainMap(self.estimates, fitted) if self.estimates else fitted

    def get_rated_model(self, digest: str) -> Model:
        """Return the row of a model in `by_model`."""
        if self.fit and digest not in self.estimates:
            return self.fit.results.models[digest]
        return next(change.champion for change in self.source.successions if change.champion.digest == digest)

    def get_own_champion_ranking(self) -> Ranking | None:
        """Return None if the champion is not rated, or if the config is a branch that has inherited its champion."""
        champion = self.source.champion
        return self.by_model.get(champion.digest) if champion and champion.config == self.source.config else None


@dataclass(slots=True)
class _Entry:
    fit: RatingFit | None = None
    version: object = None
    branches: ConfigWithBranches | None = None
    quick_fit_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    #: The running background fit, and its start.
    task: asyncio.Task[None] | None = None
    started_s: float = 0.0
    #: The CPU time of the last background fit.
    cpu_s: float = 0.0
    next_fit_s: float = 0.0
    expires_s: float = 0.0


class RatingCache:
    """The ratings of one node, which its API, its metric history and its controllers share."""

    def __init__(
        self,
        replica: Replica,
        monotonic_s: Callable[[], float] = time.monotonic,
        thread_time_s: Callable[[], float] = time.thread_time,
    ) -> None:
        self._replica = replica
        self._monotonic_s = monotonic_s
        self._thread_time_s = thread_time_s
        self._entries: defaultdict[Family, _Entry] = defaultdict(_Entry)
        #: Concurrent fits would finish no sooner, and their memory would add up.
        self._background_turn = asyncio.Lock()

    async def get_ratings(self, source: RatingSource) -> ConfigRatings:
        """Return a config's ratings, without waiting for a long fit."""
        self.forget_deleted_configs()
        entry = self._entries[source.family]
        if source.results is not None:
            return ConfigRatings(source, await self._fit_now(entry, source.results, source.version), {}, False)
        self._start_fit_if_due(entry, source)
        wait_s = entry.started_s + FIRST_FIT_WAIT_S - self._monotonic_s()
        if entry.fit is None and entry.task is not None and wait_s > 0:
            await asyncio.wait([entry.task], timeout=wait_s)
        if entry.version is source.version:
            return ConfigRatings(source, entry.fit, {}, False)
        estimates = estimate_new_champions(entry.fit, source.successions) if entry.fit else {}
        return ConfigRatings(source, entry.fit, estimates, True, entry.branches)

    async def require_fit(self, source: RatingSource) -> RatingFit:
        """Return the last fit, or wait for the first one. Raises Stale if that fails."""
        entry = self._entries[source.family]
        fit = (await self.get_ratings(source)).fit
        if fit is None and entry.task is not None:
            await asyncio.wait([entry.task])
            fit = entry.fit
        if fit is None:
            raise Stale(f"this node could not compute the ratings of {source.config}; see its log, or use another node")
        return fit

    def is_outdated(self, source: RatingSource) -> bool:
        return source.results is None and self._entries[source.family].version is not source.version

    def forget_deleted_configs(self) -> None:
        state = self._replica.live_state()
        if state is not None and state.tombstones:
            for family in [family for family in self._entries if identify_family(state, family.root) != family]:
                del self._entries[family]

    async def _fit_now(self, entry: _Entry, results: ConfigResults, version: object) -> RatingFit:
        async with entry.quick_fit_lock:
            if entry.fit is None or (entry.version is not version and entry.fit.results != results):
                entry.fit = await asyncio.to_thread(RatingFit, results)
            entry.version = version
            entry.branches = None
            self._postpone_expiry(entry)
            return entry.fit

    def _postpone_expiry(self, entry: _Entry) -> None:
        entry.expires_s = max(self._monotonic_s(), entry.next_fit_s) + MAX_OVERDUE_S

    def _start_fit_if_due(self, entry: _Entry, source: RatingSource) -> None:
        if entry.version is source.version:
            self._postpone_expiry(entry)
            return
        now_s = self._monotonic_s()
        if entry.task is not None or now_s < entry.next_fit_s:
            return
        if now_s > entry.expires_s:
            entry.fit = entry.version = entry.branches = None
        entry.started_s = now_s
        entry.task = asyncio.create_task(self._fit_in_background(entry, source.family.root), name="rating-fit")

    async def _fit_in_background(self, entry: _Entry, root: str) -> None:
        try:
            async with self._background_turn:
                version, collect_results, branches = (await self._replica.read(partial(_copy_input, root=root))).value
                entry.fit, entry.cpu_s = await self._fit_in_daemon_thread(collect_results)
        except ReplicaError as error:
            log.warning("event=rating_fit_postponed config=%s reason=%s", root, error)
        except Exception:  # No request awaits this task, so any failure must be logged and must delay the next fit.
            log.exception("event=rating_fit_failed config=%s", root)
            entry.next_fit_s = self._monotonic_s() + max(FAILURE_PAUSE_S, self._compute_pause_s())
        else:
            entry.version, entry.branches = version, branches
            entry.next_fit_s = self._monotonic_s() + self._compute_pause_s()
            self._postpone_expiry(entry)
        finally:
            entry.task = None

    def _compute_pause_s(self) -> float:
        """The fits of all configs count, so that their total share of the CPU is bounded."""
        return PAUSE_FACTOR * sum(entry.cpu_s for entry in self._entries.values())

    async def _fit_in_daemon_thread(self, collect_results: Callable[[], ConfigResults]) -> tuple[RatingFit, float]:
        """Return the fit and its CPU time. With `asyncio.to_thread`, a node that shuts down would wait for the fit."""
        future: Future[tuple[RatingFit, float]] = Future()
        future.set_running_or_notify_cancel()

        def run_fit() -> None:
            start_s = self._thread_time_s()
            try:
                future.set_result((RatingFit(collect_results()), self._thread_time_s() - start_s))
            except Exception as error:  # noqa: BLE001 - the waiting task raises it
                future.set_exception(error)

        threading.Thread(target=run_fit, name="rating-fit", daemon=True).start()
        return await asyncio.wrap_future(future)


def _copy_input(state: State, root: str) -> tuple[object, Callable[[], ConfigResults], ConfigWithBranches | None]:
    branches = snapshot_config_and_branches(state, root) if root in state.index.branches else None
    return get_results_version(state, root), copy_result_rows(state, root), branches
