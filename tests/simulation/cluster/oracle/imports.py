"""Asserts that imports never expire, and that played games nevertheless replace imported ones in the window."""

from __future__ import annotations

from statemachine.accounting.omitted_games import list_omissions
from statemachine.accounting.program_limits import WINDOW_GAMES, find_size_limit
from statemachine.commands import Command
from statemachine.commands.artifacts import AddGames, ExpireOldFile, ForgetArtifact, RegisterArtifact, RemoveArtifacts
from statemachine.commands.deletions import DeleteResource
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay
from statemachine.commands.work import AddWork
from statemachine.schema.work import Work
from statemachine.work.availability import lacks_reliable_copy
from statemachine.work.window import is_unfit_for_training
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.programs import is_from_user
from tests.simulation.cluster.world import World

#: The documented number of windows of played games after which an import has left the window.
FADING_WINDOWS = 3


class ImportOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        self._imports: set[str] = set()
        #: The games in each file that a config has played since its newest import, by config and digest, oldest first.
        self._played_since_import: dict[str, dict[str, int]] = {}
        world.cluster.observers.append(self._observe_command)

    def observe_restore(self) -> None:
        self._played_since_import.clear()

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case AddGames(digest=digest, config=key) if not state.artifacts[digest].job:
                self._imports.add(digest)
                self._played_since_import[key] = {}
            case RegisterArtifact(digest=digest, artifact_kind="model") if not state.artifacts[digest].job:
                self._imports.add(digest)
            case ForgetArtifact(digest=digest) | ExpireOldFile(digest=digest) if digest in self._imports:
                self._world.findings.report(Rule.OLD_FILES, f"the import {digest[:12]} has expired: {command}")
            case CompleteJob(job=name) if state.jobs[name].config in self._played_since_import:
                job = state.jobs[name]
                files = (file for file in job.outputs if file.kind == "games" and file.digest in state.artifacts)
                self._played_since_import[job.config].update((file.digest, file.counts["games"]) for file in files)
            case RemoveArtifacts(digests=digests):
                for played in self._played_since_import.values():
                    for digest in digests:
                        played.pop(digest, None)
            case ExcludeFromSelfplay(config=key) if key in self._played_since_import:
                played = self._played_since_import[key]
                for digest in played.keys() & state.artifacts.keys():
                    if state.artifacts[digest].is_excluded:
                        del played[digest]
            case DeleteResource(resource=resource):
                self._played_since_import.pop(resource.removeprefix("config/"), None)
            case AddWork(work=name, config=key) if key in self._played_since_import:
                if not is_from_user(state.work[name]):
                    self._check_window(state.work[name], self._played_since_import[key])

    def _check_window(self, item: Work, played: dict[str, int]) -> None:
        state, key = self._world.state, item.spec.config
        digests = list(played)
        positions = [digests.index(digest) for digest in item.reads if digest in played]
        if not positions or list_omissions(state, key) or find_size_limit(state, key, WINDOW_GAMES):
            return
        # The games of a promoted branch are in the window too.
        files = (state.artifacts[digest] for digest in item.reads if digest not in self._imports)
        window_games = sum(file.counts.get("games", 0) for file in files if file.kind == "games")
        played_games = sum(played[digest] for digest in digests[: max(positions) + 1])
        # A window may fall back on imports if it has run out of played games.
        if played_games < FADING_WINDOWS * window_games or not any(map(self._is_usable, digests[: min(positions)])):
            return
        if self._imports.isdisjoint(item.reads):
            self._world.event_counts["faded import"] += 1
        elif not any(state.artifacts[digest].awaits_training for digest in item.reads):
            problem = f"{item.work} reads imports beside {window_games} games, after {played_games} were played"
            self._world.findings.report(Rule.OLD_FILES, problem)

    def _is_usable(self, digest: str) -> bool:
        state = self._world.state
        if digest not in state.artifacts:
            return False
        return not lacks_reliable_copy(state, digest) and not is_unfit_for_training(state, digest)
