"""Months of unattended operation on 8 GPUs, with two configs and an export step.

Run `make simulate-scheduling ARGS="--days 60"`.
"""

from __future__ import annotations

import statistics
import time
import timeit
from collections.abc import Iterator
from typing import Any

from ringrift_cluster.controllers.garbage_collection import expire_artifacts
from statemachine.artifacts.needs import FileNeeds
from statemachine.artifacts.old_files import list_old_files
from statemachine.schema.jobs import Job
from statemachine.work.window import is_unfit_for_training
from statemachine.work.window_size import compute_window_size_in_games
from tests.simulation.scheduling.simulation import Simulation, read

CONFIGS = ("hex8_2p", "square8_2p")
STEP_S = 360
#: the exports of the champion, of a candidate and of the next training
EXPORTS = 3
#: A window ends with a whole file, and files arrive between two retention passes.
TOLERANCE = 1.1
#: Size of one simulated self-play game.
BYTES_PER_GAME = 100


class LongRun(Simulation):
    """A simulation with coarse steps that checks the stored bytes every hour and the window of every training."""

    def __init__(self, seed: int = 1, **training: Any) -> None:
        description = read()
        description["machines"] = [machine for machine in description["machines"] if machine["name"] == "4090"]
        # Any startup time would be rounded up to a whole step.
        description["jobs"]["start_s"] = 0
        # Nodes send one heartbeat per step.
        silence_ms = 10 * STEP_S * 1_000
        description["settings"] = {
            "timing": {
                "suspect_after_ms": silence_ms,
                "dead_after_ms": 2 * silence_ms,
                "lease_ms": {"default": silence_ms, "training": silence_ms},
                "start_within_ms": 10 * silence_ms,
            }
        }
        super().__init__(description, seed, STEP_S)
        export = {"name": "export", "stage": {"template": "training"}}
        for key in self.configs:
            changes = {"steps": [export], "training": training} if key in CONFIGS else {"enabled": False}
            self.change(f"config/{key}", changes)
        del self.policies["retention"]
        #: For each config's latest export: games required by the settings, games read, and files read.
        self.last_read = dict.fromkeys(CONFIGS, (0, 0, 0))
        #: Peak storage of any config without its old files, as a multiple of its training window.
        self.most_windows = 0.0
        self._largest_window = dict.fromkeys(CONFIGS, 0)

    def window(self, key: str, games: int | None = None) -> int:
        """Return a config's training window in games, either now or after `games` games had been played."""
        state = self.state
        return compute_window_size_in_games(
            state.configs()[key].training, state.totals[key].games if games is None else games
        )

    def stored_bytes(self, key: str) -> int:
        """Return the size of a config's files. Old files are omitted, because the cluster's limits bound them."""
        state = self.state
        old_digests = {row.digest for row in list_old_files(state, FileNeeds(state))}
        rows = (row for row in state.artifacts.values() if row.config == key and row.digest not in old_digests)
        return sum(row.size_bytes for row in rows)

    def _start_job(self, job: Job) -> None:
        super()._start_job(job)
        if job.work_type != "export":
            return
        state = self.state
        files = state.work[job.work].reads
        games = sum(state.artifacts[digest].counts["games"] for digest in files)
        played = int(state.work[job.work.removesuffix("-export")].spec.params["games_seen"])
        entries = state.index.games[job.config]
        omitted = sum(count for _, digest, _, count, _, _ in entries if is_unfit_for_training(state, digest))
        wanted = min(played - omitted, self.window(job.config, played))
        assert games >= wanted, f"{job.work} reads {games} games, but its window has {wanted}"
        self.last_read[job.config] = wanted, games, len(files)

    def run_hour(self) -> None:
        """Simulate one hour, let retention catch up, and check the stored bytes."""
        self.run(3600)
        state = self.state
        while commands := expire_artifacts(state):
            before = len(state.artifacts)
            self.apply(*commands, step_ms=0)
            assert len(state.artifacts) == before - len(commands), "retention proposed to delete a needed file"
        for key in filter(state.totals.__contains__, CONFIGS):
            # An automatic window holds a whole generation, and games are kept while they may wait for training.
            config = state.configs()[key]
            games = max(config.training.games_between, config.selfplay.ahead_games // state.retention.window_multiple)
            self._largest_window[key] = max(self._largest_window[key], self.window(key), games)
            windows = self.stored_bytes(key) / (BYTES_PER_GAME * self._largest_window[key])
            assert windows <= TOLERANCE * (state.retention.window_multiple + EXPORTS), f"{key} stores {windows} windows"
            self.most_windows = max(self.most_windows, windows)

    def report_days(self, days: int) -> Iterator[str]:
        """Run for `days` days, and yield the rows of a table about the first config as they become available."""
        key, state = CONFIGS[0], self.state
        yield f"{len(self.cards)} GPUs; files and models of both configs, the other columns of {key}"
        yield "day   files  models    window  games read  files read  exports  stored windows  retention ms"
        for day in range(1, days + 1):
            for _ in range(24):
                self.run_hour()
            if day in (1, days) or day % 10 == 0:
                took_ms = 1_000 * statistics.median(
                    timeit.repeat(lambda: expire_artifacts(state), timer=time.process_time, number=1)
                )
                wanted, games, files = self.last_read[key]
                yield (
                    f"{day:>3}{len(state.artifacts):>8,}{len(state.models):>8,}{wanted:>10,}{games:>12,}"
                    f"{files:>12,}{len(state.index.artifacts.get(('dataset', key), ())):>9}"
                    f"{self.stored_bytes(key) / (BYTES_PER_GAME * self.window(key)):>16.1f}{took_ms:>14.1f}"
                )
        yield (
            f"Every training read its whole window. "
            f"Apart from old files, no config stored more than {self.most_windows:.1f} windows. "
            f"{len(self.refused)} refused commands, {self.machine.internal_errors} internal errors."
        )
