"""Asserts that self-play stays close to completed training. No alert is an excuse.

Unread games may exceed the bound after a user's own training item, after the removal of an import during training, by
the fresh generations of a failing stage, and while no reachable node has a games file. Branches have no bound.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from statemachine.commands import Command
from statemachine.commands.artifacts import AddGames, QueueGames, RemoveArtifacts
from statemachine.commands.branches import TakeOverBranch
from statemachine.commands.deletions import DeleteResource
from statemachine.commands.jobs import CompleteJob, FailJob
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay
from statemachine.commands.work import AddWork
from statemachine.work import chains
from statemachine.work.availability import lacks_reliable_copy
from statemachine.work.window import has_collapsed
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.programs import BREAKABLE_STAGES, PACK, is_from_user
from tests.simulation.cluster.world import World

#: The most unread games, in multiples of `ahead_games`: a generation in training, and the lead over that generation.
MAX_LEADS = 2
#: The documented number of failures after training at which self-play stops.
MAX_FAILED_EXPORTS = 2
#: The documented numbers of failures after which self-play plays one fresh generation, whatever `ahead_games` is.
FRESH_GAMES_AFTER_FAILURES = (3, 12, 48, 192)


class UnreadFile(NamedTuple):
    digest: str
    games: int
    model: str
    seq: int


class UnreadGamesOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The games of each config that are newer than the training item of its newest model.
        self._files: dict[str, list[UnreadFile]] = defaultdict(list)
        #: The part of those games on which a job has trained, and the failures of the stage after such jobs.
        self._games_awaiting_export: dict[str, int] = {}
        self._failed_exports: Counter[str] = Counter()
        #: Each config's `ahead_games`. Once exports keep failing, the unread games must not raise their own limit.
        self._leads: dict[str, int] = {}
        self._imports: dict[str, AddGames | QueueGames] = {}
        self._failed_generations: Counter[str] = Counter()
        #: The number of unread games with which each config's fresh generation is complete.
        self._fresh_generation_ends: dict[str, int] = {}
        #: The sequence number of each config's latest branch promotion.
        self._promotion_seqs: dict[str, int] = {}
        world.cluster.observers.append(self._observe_command)

    def observe_restore(self) -> None:
        self._files.clear()
        self._games_awaiting_export.clear()
        self._failed_exports.clear()
        self._fresh_generation_ends.clear()
        self._promotion_seqs.clear()

    def iter_files_of_next_window(self, key: str) -> Iterator[UnreadFile]:
        """The games of a promoted branch join the parent's window, and displace the parent's older games."""
        return (file for file in self._iter_unread_files(key) if file.seq > self._promotion_seqs.get(key, 0))

    def _iter_unread_files(self, key: str) -> Iterator[UnreadFile]:
        return (file for file in self._files[key] if not has_collapsed(self._world.state, file.model))

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case CompleteJob(job=name):
                self._observe_result(name)
            case FailJob(job=name) if state.jobs[name].work_type in BREAKABLE_STAGES:
                item = state.work[state.jobs[name].work]
                if item.status == "failed" and not is_from_user(item):
                    self._observe_failed_generation(item.spec.config)
                    self._failed_exports[item.spec.config] += item.spec.work_type == PACK
            case AddWork(work=name, work_type="selfplay", config=key) if not is_from_user(state.work[name]):
                self._check_new_item(name, key)
            case AddGames() | QueueGames():
                self._imports[command.digest] = command
            case RemoveArtifacts(digests=digests):
                for removed_import in filter(None, map(self._imports.get, digests)):
                    if f"training/{removed_import.config}" in state.index.unique:
                        self._forget_oldest_games(removed_import.config, removed_import.games)
                for files in self._files.values():
                    files[:] = [file for file in files if file.digest not in digests]
            case ExcludeFromSelfplay(config=key):
                self._files[key] = [file for file in self._files[key] if not self._is_excluded(file.digest)]
            case TakeOverBranch(branch=key):
                self._promotion_seqs[state.branches[key].spec.parent] = state.cluster.seq
            case DeleteResource(resource=resource):
                self._forget_all_games(resource.removeprefix("config/"))

    def _is_excluded(self, digest: str) -> bool:
        file = self._world.state.artifacts.get(digest)
        return file is not None and file.is_excluded

    def _observe_failed_generation(self, key: str) -> None:
        self._failed_generations[key] += 1
        config = self._world.state.config(key)
        if config is not None and self._failed_generations[key] in FRESH_GAMES_AFTER_FAILURES:
            self._fresh_generation_ends[key] = self._count_unread_games(key) + config.training.games_between

    def _forget_all_games(self, key: str) -> None:
        self._files.pop(key, None)
        self._fresh_generation_ends.pop(key, None)

    def _forget_oldest_games(self, key: str, games: int) -> None:
        """The `games_seen` of an unfinished training item includes a removed import, and so covers newer games."""
        while games > 0 and self._files[key]:
            games -= self._files[key].pop(0).games

    def _observe_result(self, name: str) -> None:
        state = self._world.state
        job = state.jobs[name]
        item, key = state.work[job.work], job.config
        if is_from_user(item) and job.work_type == "training":
            self._forget_all_games(key)  # A user's training can replace that of the pipeline.
        if is_from_user(item) or key in state.branches:
            return
        for output in job.outputs:
            if output.kind == "games" and (file := state.artifacts.get(output.digest)) and not file.is_excluded:
                self._files[key].append(UnreadFile(file.digest, output.counts["games"], item.spec.model, file.seq))
            elif output.digest in state.models:
                training = chains.find_originating_training_item(state, item)
                self._files[key] = [file for file in self._files[key] if file.seq > training.seq]
                self._games_awaiting_export.pop(key, None)
                self._fresh_generation_ends.pop(key, None)
                del self._failed_exports[key], self._failed_generations[key]
            elif job.work_type == "training" and self._failed_exports[key] < MAX_FAILED_EXPORTS:
                games = sum(file.games for file in self._files[key] if file.seq < item.seq)
                self._games_awaiting_export[key] = games

    def _check_new_item(self, name: str, key: str) -> None:
        state = self._world.state
        config = state.config(key)
        if config is None or not config.selfplay.ahead_games:
            return
        if all(lacks_reliable_copy(state, digest) for _, digest in state.index.artifacts.get(("games", key), ())):
            return  # Training has nothing left to read, so new games are needed.
        if key not in self._leads or self._failed_exports[key] < MAX_FAILED_EXPORTS:
            self._leads[key] = config.selfplay.ahead_games
        limit = MAX_LEADS * self._leads[key] + self._games_awaiting_export.get(key, 0)
        if config.training.is_automatic("ahead_games"):
            # The automatic value may have fallen below the games that were waiting when the fresh generation began.
            limit = max(limit, self._fresh_generation_ends.get(key, 0))
        else:
            fresh_generations = sum(self._failed_generations[key] >= count for count in FRESH_GAMES_AFTER_FAILURES)
            limit += fresh_generations * config.training.games_between
        games = self._count_unread_games(key)
        if games > limit:
            description = f"{name} was queued, although no model has learned from {games} games (limit: {limit})"
            self._world.findings.report(Rule.PACING, description)

    def _count_unread_games(self, key: str) -> int:
        return sum(file.games for file in self._iter_unread_files(key) if not self._must_be_replaced(file))

    def _must_be_replaced(self, file: UnreadFile) -> bool:
        """Return whether a fault has made games unreadable. Games that retention has deleted still count."""
        state = self._world.state
        return file.digest in state.artifacts and lacks_reliable_copy(state, file.digest)
