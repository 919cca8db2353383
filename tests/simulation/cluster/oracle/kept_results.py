"""Asserts that a sweep and its results stay until the user deletes them, that nothing remains then, and that results
leave room for the games.
"""

from __future__ import annotations

from statemachine.commands import Command
from statemachine.commands.artifacts import RemoveArtifacts
from statemachine.commands.deletions import DeleteResource
from statemachine.commands.sweeps import PlaceLines
from statemachine.commands.work import PlaceWork
from statemachine.feature_levels import KEPT_RESULTS
from statemachine.schema.artifacts import SWEEP_RESULTS
from statemachine.schema.work import OPEN_WORK
from tests.simulation.cluster.disks import Disks
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.oracle.deletions import MAX_PURGE_MS
from tests.simulation.cluster.oracle.old_files import QUOTA_SHARE
from tests.simulation.cluster.world import World


class KeptResultsOracle:
    def __init__(self, world: World, disks: Disks) -> None:
        self._world = world
        self._disks = disks
        #: The sweep of each line, and the archives that jobs listed, at the previous check.
        self._sweep_by_line: dict[str, str] = {}
        self._listed_archives: set[str] = set()
        self._removed_archives: set[str] = set()
        self._deleted_at_ms_by_sweep: dict[str, int] = {}
        world.cluster.observers.append(self._observe_command)

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.FILES, description)

    def observe_restore(self) -> None:
        self._sweep_by_line.clear()
        self._listed_archives.clear()
        self._deleted_at_ms_by_sweep.clear()

    def _observe_command(self, command: Command) -> None:
        match command:
            case DeleteResource(resource=resource) if resource.startswith("sweep/"):
                self._deleted_at_ms_by_sweep[resource.removeprefix("sweep/")] = self._world.now_ms
            case RemoveArtifacts(digests=digests):
                self._removed_archives.update(digests)
            case PlaceWork(work=name) | PlaceLines(lines=(name, *_)) if self._world.state.work[name].line:
                self._check_room_for_line(name)

    def _check_room_for_line(self, name: str) -> None:
        state, (store, *other_stores) = self._world.state, self._disks.list_stores()
        if other_stores or not store.quota_bytes or not state.cluster.supports(KEPT_RESULTS):
            return
        archives = (row for row in state.artifacts.values() if row.kind == SWEEP_RESULTS and store.name in row.holders)
        if sum(row.size_bytes for row in archives) > store.quota_bytes * QUOTA_SHARE:
            self._report(f"{name} started, although results leave no room for games on {store.name}")

    def check_results(self) -> None:
        state = self._world.state
        if not state.cluster.supports(KEPT_RESULTS):
            return
        for name, sweep in self._sweep_by_line.items():
            if name not in state.work and sweep not in self._deleted_at_ms_by_sweep:
                self._report(f"{name} is gone, although nobody has deleted its sweep")
        self._sweep_by_line = {name: item.spec.work_type for name, item in state.work.items() if item.line}
        for name, sweep in self._sweep_by_line.items():
            if self._world.now_ms - self._deleted_at_ms_by_sweep.get(sweep, self._world.now_ms) > MAX_PURGE_MS:
                self._report(f"{name} remains after the deletion of its sweep")
        self._check_archives()

    def _check_archives(self) -> None:
        state, listed_archives = self._world.state, set()
        for job in state.jobs.values():
            for digest in (output.digest for output in job.outputs if output.kind == SWEEP_RESULTS):
                listed_archives.add(digest)
                item = state.work[job.work]
                is_result = item.status not in OPEN_WORK and item.job == job.job and not item.shares
                is_deleted = digest in self._listed_archives and digest not in state.artifacts
                if is_result and is_deleted and digest not in self._removed_archives:
                    self._report(f"the results of {item.work} were deleted before it")
        if state.controller("retention").enabled:
            for digest in sorted((self._listed_archives - listed_archives) & state.artifacts.keys()):
                self._report(f"the archive {digest[:12]} has outlived its commands")
        self._listed_archives = listed_archives & state.artifacts.keys()
