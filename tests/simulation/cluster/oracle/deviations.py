"""Asserts that a node with worthless games leaves its config and the training window, and that no other node does.

The rule accepts a late exclusion if the documented evidence is missing: jobs have too few games or, for plausible
nonsense, the run times of the other nodes are not proportional to their games.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from typing import NamedTuple

from statemachine.commands import Command
from statemachine.commands.deletions import DeleteResource
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.origins import Purpose
from statemachine.commands.selfplay_nodes import ExcludeFromSelfplay
from statemachine.commands.work import AddWork
from statemachine.feature_levels import DEVIATING_GAMES, EXCLUSIONS_FROM_ALL_JOBS
from statemachine.origins import has_purpose
from statemachine.query_results import Alarm
from statemachine.schema.jobs import Job
from statemachine.schema.work import Work
from statemachine.work.excluded_nodes import list_exclusions
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.machines import GameDefect
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World

#: The time within which a node is excluded, once the finished jobs show its defect.
MAX_DELAY_MS = 5 * MINUTE_MS
MAX_WINDOW_SHARE = 0.05
#: The documented evidence. The oracle asks for these games in every job, so that no job is mostly start-up.
MIN_JOBS, MIN_GAMES = 3, 32
#: A node's speed is known if its times per game differ by at most this factor.
MAX_SPEED_SPREAD = 1.3


class Result(NamedTuple):
    #: Everything except the model on which the games and their speed depend.
    program: tuple[object, ...]
    model: str
    games: int
    run_ms: int
    granted_at_ms: int
    finished_at_ms: int
    defect: GameDefect | None


class DeviationOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: The defect of each job that has started on a broken machine.
        self._defects: dict[str, GameDefect] = {}
        #: The results of the pipeline's whole jobs, by config and node.
        self._results: dict[str, dict[str, list[Result]]] = defaultdict(lambda: defaultdict(list))
        #: The worthless files of each config and node. A key stays after a restore, which can bring its jobs back.
        self._spoiled_files: dict[tuple[str, str], set[str]] = {}
        #: The worthless files that no training item may read any more.
        self._banned_files: set[str] = set()
        self._files_before_exclusion: set[str] = set()
        self._evident_since_ms: dict[tuple[str, str], int] = {}
        world.cluster.observers.append(self._observe_command)
        world.cluster.decision_observers.append(self._observe_decision)

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.DEVIATIONS, description)

    def observe_restore(self) -> None:
        self._spoiled_files = {key: set() for key in self._spoiled_files}
        self._banned_files.clear()
        self._evident_since_ms.clear()
        # The restored cluster has the samples of the backup, which the oracle has no record of.
        self._results.clear()

    def observe_start(self, job: Job) -> None:
        state = self._world.state
        is_selfplay = _is_selfplay(state.work[job.work])
        for verdict in (row for row in list_exclusions(state) if row.node == job.peer):
            is_own_selfplay = verdict.config == job.config and is_selfplay
            # A branch has the name of its parent before the dot.
            is_in_family = verdict.config.partition(".")[0] == job.config.partition(".")[0]
            # A job that the node already had may run unless it plays games. The clock stands still within a step.
            is_forbidden = job.granted_at_ms > verdict.at_ms or job.work_type == "evaluation" or is_selfplay
            if is_own_selfplay or (is_in_family and is_forbidden and state.cluster.supports(EXCLUSIONS_FROM_ALL_JOBS)):
                self._report(f"{job.peer} starts {job.job}, although it is excluded from {verdict.config}")
        self._defects.pop(job.job, None)
        if defect := self._world.machines[job.peer].game_defect:
            self._defects[job.job] = defect

    def _observe_decision(self, _controller: str, commands: list[Command]) -> None:
        if any(isinstance(command, ExcludeFromSelfplay) for command in commands):
            self._files_before_exclusion = set(self._world.state.artifacts)

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case CompleteJob(job=name) if state.cluster.supports(DEVIATING_GAMES):
                job = state.jobs[name]
                item = state.work[job.work]
                if _is_selfplay(item) and item.status == "completed" and item.job == name:
                    self._observe_result(job, item, command.run_ms)
            case ExcludeFromSelfplay(config=key, peer=node, reason=reason):
                self._observe_exclusion(key, node, reason)
            case AddWork(work=name) if name in state.work and has_purpose(state.work[name], Purpose.TRAINING):
                self._check_window(state.work[name])
            case DeleteResource(resource=resource):
                self._results.pop(resource.removeprefix("config/"), None)

    def _observe_result(self, job: Job, item: Work, run_ms: int) -> None:
        key, defect = job.config, self._defects.get(job.job)
        if defect:
            self._spoiled_files.setdefault((key, job.peer), set()).update(output.digest for output in job.outputs)
        if job.actual == "succeeded":
            params = sorted(param for param in item.spec.params.items() if param[0] not in ("games", "seed"))
            gpu_models = {gpu.name for gpu in self._world.machines[job.peer].facts.gpus}
            program = job.version, params, job.needs, gpu_models
            times_ms = run_ms, job.granted_at_ms, job.finished_at_ms
            result = Result(program, item.spec.model, job.counts["games"], *times_ms, defect)
            self._results[key][job.peer].append(result)
        for config, node in self._spoiled_files:
            if config == key and self._is_defect_evident(key, node):
                self._evident_since_ms.setdefault((key, node), self._world.now_ms)

    def _observe_exclusion(self, key: str, node: str, reason: str) -> None:
        self._world.record_event("exclusion from self-play", f"{node} of {key}: {reason}")
        if (key, node) not in self._spoiled_files:
            self._report(f"the sound node {node} was excluded from the self-play of {key}, because {reason}")
        if deleted_files := self._files_before_exclusion - self._world.state.artifacts.keys():
            self._report(f"the exclusion of {node} has deleted {len(deleted_files)} files")
        self._banned_files |= self._spoiled_files.get((key, node), set())
        self._check_ratings(key, node)
        self._results[key].pop(node, None)

    def _check_ratings(self, key: str, node: str) -> None:
        """No match may count that the node has played since both its defect and another node's games were visible."""
        state, results_by_node = self._world.state, self._results[key]
        spoiled_ends_ms = [result.finished_at_ms for result in results_by_node[node][-MIN_JOBS:] if result.defect]
        other_ends_ms = [row.first_at_ms for row in state.selfplay_samples.values() if row.config == key]
        if not spoiled_ends_ms or not other_ends_ms or not state.cluster.supports(EXCLUSIONS_FROM_ALL_JOBS):
            return
        since_ms = max(min(spoiled_ends_ms), min(other_ends_ms))
        for match in state.matches.values():
            if (match.peer, match.config, match.voided) == (node, key.partition(".")[0], "") and match.at_ms > since_ms:
                self._report(f"the ratings count {match.match}, although {node} is excluded from {key}")

    def _check_window(self, item: Work) -> None:
        files = filter(None, map(self._world.state.artifacts.get, item.reads))
        games = {file.digest: file.counts.get("games", 0) for file in files if file.kind == "games"}
        banned_games = sum(games[digest] for digest in games.keys() & self._banned_files)
        if banned_games and banned_games >= MAX_WINDOW_SHARE * sum(games.values()):
            self._report(f"{item.work} reads {banned_games} worthless games of an excluded node")

    def check_step(self) -> None:
        for (key, node), since_ms in list(self._evident_since_ms.items()):
            if not self._is_defect_evident(key, node):
                del self._evident_since_ms[key, node]
            elif self._world.now_ms - since_ms >= MAX_DELAY_MS:
                self._report(f"{node} is not excluded from the self-play of {key}, although its games are worthless")

    def check_alerts(self, alerts: Sequence[Alarm]) -> None:
        sentences = [alert.sentence for alert in alerts if alert.kind == "deviating_nodes"]
        for verdict in list_exclusions(self._world.state):
            if self._is_in_service(verdict.node) and not any(verdict.node in sentence for sentence in sentences):
                self._report(f"no alert names {verdict.node}, which is excluded from the self-play of {verdict.config}")

    def _is_in_service(self, node: str) -> bool:
        peer = self._world.state.peers.get(node)
        return peer is not None and peer.status == "alive" and not peer.draining

    def _is_defect_evident(self, key: str, node: str) -> bool:
        """Return whether two sound nodes have played the models of a node's latest jobs, which were all worthless."""
        results_by_node = self._results[key]
        latest = results_by_node.get(node, [])[-MIN_JOBS:]
        if sum(bool(result.defect) and result.games >= MIN_GAMES for result in latest) < MIN_JOBS:
            return False
        witnesses = (results for name, results in results_by_node.items() if name != node and self._is_in_service(name))
        return sum(all(_reveals_defect(results, result) for result in latest) for results in witnesses) >= 2


def _is_selfplay(item: Work) -> bool:
    return has_purpose(item, Purpose.SELFPLAY)


def _reveals_defect(sound_results: list[Result], spoiled: Result) -> bool:
    results = [result for result in sound_results if result.program == spoiled.program]
    recent_results = (result for result in sound_results[-2 * MIN_JOBS :] if result in results)
    evidence = [result for result in recent_results if result.model == spoiled.model and result.games >= MIN_GAMES]
    if not evidence or spoiled.defect is GameDefect.ONE_MOVE:
        return bool(evidence)
    game_ms = [result.run_ms / result.games for result in results]
    has_warm_caches = evidence[-1].granted_at_ms >= sound_results[0].finished_at_ms
    return has_warm_caches and max(game_ms) <= MAX_SPEED_SPREAD * min(game_ms)
