"""Runs each controller on the leader in a loop: read the state, decide, propose commands, and wait for new input.

The state machine validates every command again, so a command from a deposed leader or based on slightly stale state is
rejected without harm.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import NamedTuple
from urllib.parse import quote

import httpx

from executors.pacing import LoopTimer
from executors.types import TARGET_HEADER
from ringrift_cluster.connections.probe import is_node_reachable
from ringrift_cluster.controllers.evaluation import target_elo
from ringrift_cluster.controllers.evaluation.audits import queue_evaluation_spot_checks
from ringrift_cluster.controllers.evaluation.match_plans import advance_match_plans
from ringrift_cluster.controllers.evaluation.ratings import queue_missing_rating_games
from ringrift_cluster.controllers.experiments.branch_tests import finish_experiments
from ringrift_cluster.controllers.experiments.growth import grow_stalled_networks
from ringrift_cluster.controllers.experiments.populations import advance_population_rounds
from ringrift_cluster.controllers.garbage_collection import expire_artifacts
from ringrift_cluster.controllers.health import suspect_probes
from ringrift_cluster.controllers.health.deviating_games import exclude_deviating_nodes
from ringrift_cluster.controllers.health.faults import stop_hung_jobs
from ringrift_cluster.controllers.health.heartbeat_batches import split_into_batches
from ringrift_cluster.controllers.health.replacement import replace_jobs_of_unreliable_nodes
from ringrift_cluster.controllers.health.suspect_probes import SuspectNode
from ringrift_cluster.controllers.obstacles import find_disabled_controller
from ringrift_cluster.controllers.rating_cache import RatingCache
from ringrift_cluster.controllers.sizing.controller import resize_configs
from ringrift_cluster.controllers.training.pause_limits import pause_configs_at_limits
from ringrift_cluster.controllers.training.promotion import run_gauntlets
from ringrift_cluster.controllers.training.rollback import check_champion_regressions
from ringrift_cluster.controllers.training.selfplay import queue_selfplay
from ringrift_cluster.controllers.training.train import queue_training
from ringrift_cluster.controllers.training.validation import advance_candidate_baseline_checks
from ringrift_cluster.controllers.upgrade import UPGRADE_CONTROLLER, raise_level_when_due
from ringrift_cluster.scheduler.failing_sweeps import REPETITION_CONTROLLER, repeat_items_of_failing_nodes
from ringrift_cluster.scheduler.placement import place_work
from ringrift_cluster.scheduler.preemption import preempt_selfplay
from ringrift_cluster.supervise import CommandRejected, TaskReport, supervise
from statemachine.commands import Command, command_wire_name, encode_command, explain_invalid_command
from statemachine.commands.base import MAX_COMMAND_BYTES
from statemachine.commands.peers import VouchForPeer
from statemachine.errors import Code, Rejected
from statemachine.query_inputs import InputRecorder, QueryInputs
from statemachine.replica import Replica, ReplicaError
from statemachine.state import State

log = logging.getLogger("ringrift.controllers")

Policy = Callable[[State], list[Command]]

#: Maps each controller's name in the settings (controller/NAME) to its function and the maximum seconds between runs.
POLICIES: Mapping[str, tuple[Policy, float]] = {
    "population": (queue_selfplay, 5.0),
    "placement": (place_work, 1.0),
    "yielding": (preempt_selfplay, 5.0),
    "training": (queue_training, 5.0),
    "sizing": (resize_configs, 10.0),
    "validation": (advance_candidate_baseline_checks, 5.0),
    "promotion": (run_gauntlets, 5.0),
    "watch": (check_champion_regressions, 5.0),
    "rating": (queue_missing_rating_games, 10.0),
    "plans": (advance_match_plans, 5.0),
    "retention": (expire_artifacts, 60.0),
    "hung": (stop_hung_jobs, 10.0),
    "deviations": (exclude_deviating_nodes, 10.0),
    "replacement": (replace_jobs_of_unreliable_nodes, 1.0),
    REPETITION_CONTROLLER: (repeat_items_of_failing_nodes, 5.0),
    "audits": (queue_evaluation_spot_checks, 30.0),
    "branches": (finish_experiments, 5.0),
    #: Population-based training. The unrelated `population` controller above queues self-play.
    "branch_populations": (advance_population_rounds, 5.0),
    "growth": (grow_stalled_networks, 5.0),
    "pause_limits": (pause_configs_at_limits, 5.0),
    UPGRADE_CONTROLLER: (raise_level_when_due, 10.0),
}
#: The controllers that keep running while the cluster is paused.
RUN_WHILE_PAUSED = frozenset({UPGRADE_CONTROLLER})
#: Maximum number of commands and bytes per proposal. A Raft log entry can hold twice as many bytes.
MAX_BATCH_COMMANDS = 64
MAX_BATCH_BYTES = MAX_COMMAND_BYTES
#: How often a node that is not the leader checks whether it has become the leader.
LEADER_POLL_INTERVAL_S = 0.25
#: Controllers run on the consensus thread, so each sleeps for a multiple of the CPU time of its last run. With smaller
#: factors, the controllers of an overloaded leader could occupy that whole thread.
SLEEP_FACTOR, DISPATCH_SLEEP_FACTOR, BACKLOG_SLEEP_FACTOR = 29, 19, 3
#: A free slot waits for these controllers. They run again after their own commands, as a job may have ended meanwhile.
DISPATCHERS = frozenset({"population", "placement"})
#: The longest pause of a controller that has had nothing to do for a while. On a busy cluster, its inputs change with
#: most Raft log entries.
MAX_IDLE_PAUSE_S, MAX_IDLE_DISPATCH_PAUSE_S = 0.25, 0.05
#: The longest times that count for the sleep. They can include a time for which the machine was frozen.
MAX_COUNTED_RUN_S, MAX_COUNTED_FIT_S = 1.0, 10.0
#: Timeout for a probe of a suspect node through another node.
INDIRECT_TIMEOUT_S = 5.0

#: Rejection codes that indicate that the controller acted on slightly stale state.
STALE_STATE_CODES = frozenset(
    {Code.CONFLICT, Code.ILLEGAL_TRANSITION, Code.INELIGIBLE, Code.STALE_INCARNATION, Code.EVIDENCE}
)


class _Rejection(NamedTuple):
    command: bytes
    code: str
    message: str


class _ControllerRunResult(NamedTuple):
    #: The index of the Raft log entry with the last proposal, or of the state that was read if there was no proposal.
    log_index: int
    cpu_s: float
    rejections: list[_Rejection]
    command_count: int
    inputs: QueryInputs
    was_paused: bool

    @property
    def has_persistent_rejection(self) -> bool:
        """Whether a command was rejected for a reason other than slightly stale state."""
        return any(rejection.code not in STALE_STATE_CODES for rejection in self.rejections)


class ControllerManager:
    """Runs every controller in its own loop. The controllers act only while this node is the leader."""

    def __init__(
        self,
        replica: Replica,
        *,
        http: httpx.AsyncClient,
        policies: Mapping[str, tuple[Policy, float]] = POLICIES,
        ratings: RatingCache | None = None,
        monotonic_s: Callable[[], float] = time.monotonic,
        wall_s: Callable[[], float] = time.time,
        thread_time_s: Callable[[], float] = time.thread_time,
    ) -> None:
        self._replica = replica
        self._http = http
        self._policies = policies
        self._ratings = ratings or RatingCache(replica, monotonic_s)
        self._monotonic_s = monotonic_s
        self._wall_s = wall_s
        self._thread_time_s = thread_time_s
        self._input_recorder = InputRecorder()
        #: One change wakes many controllers. In a single turn, they could delay the Raft heartbeats until an election.
        self._consensus_turn = asyncio.Lock()
        self.reports = {name: TaskReport(name) for name in (*policies, "liveness", "target_elo")}
        self.commands = 0
        self.refusals: dict[str, int] = {}
        #: The commands that were rejected in each controller's previous run.
        self._rejected_commands: dict[str, set[bytes]] = {}

    def metrics(self) -> dict[str, float]:
        """Return the number of commands that the controllers have proposed and the number that were rejected."""
        return {"controller_commands_total": self.commands, "controller_refusals_total": sum(self.refusals.values())}

    async def run(self) -> None:
        """Run the controller loops until cancelled, restarting any loop that fails."""
        async with asyncio.TaskGroup() as group:
            for name, (policy, every_s) in self._policies.items():
                group.create_task(self._run_supervised(name, partial(self._run_controller_loop, name, policy, every_s)))
            group.create_task(self._run_supervised("liveness", self._run_liveness_probes))
            group.create_task(self._run_supervised("target_elo", self._run_rating_fit_loop))

    async def _run_supervised(self, name: str, run: Callable[[], Awaitable[None]]) -> None:
        await supervise(self.reports[name], run, clock=self._monotonic_s, wall_s=self._wall_s)

    def _is_leader(self) -> bool:
        status = self._replica.status()
        return status.role == "leader" and status.ready

    async def _run_controller_loop(self, name: str, policy: Policy, every_s: float) -> None:
        report, is_dispatcher = self.reports[name], name in DISPATCHERS
        factor = DISPATCH_SLEEP_FACTOR if is_dispatcher else SLEEP_FACTOR
        timer = LoopTimer(MAX_IDLE_DISPATCH_PAUSE_S if is_dispatcher else MAX_IDLE_PAUSE_S, self._monotonic_s)
        while True:
            if not self._is_leader():
                report.mark_idle()
                await asyncio.sleep(LEADER_POLL_INTERVAL_S)
                continue
            try:
                run = await self._run_controller_once(name, policy)
            except ReplicaError as error:
                # The leader has changed or the proposal queue is full. The next run recomputes the commands.
                report.record_failure(error)
                await asyncio.sleep(LEADER_POLL_INTERVAL_S)
                continue
            self._record_run(name, run.rejections, was_skipped=run.was_paused)
            if run.command_count > len(run.rejections):
                timer.record_action()
            has_backlog = run.command_count >= MAX_BATCH_COMMANDS and not run.has_persistent_rejection
            if has_backlog:
                await asyncio.sleep(timer.compute_pause_s(run.cpu_s, BACKLOG_SLEEP_FACTOR))
                continue
            # Back off after a persistent rejection: retries would fail too, and each one wakes the other controllers.
            min_pause_s = every_s if run.has_persistent_rejection else 0.0
            await asyncio.sleep(max(min_pause_s, timer.compute_pause_s(run.cpu_s, factor)))
            if run.rejections or (run.command_count and not is_dispatcher):
                # The controller's own commands change its inputs. Waiting for a later entry prevents a busy loop.
                await self._replica.wait_for(run.log_index + 1, every_s)
            else:
                with suppress(ReplicaError):  # A replica that has halted is no longer the leader.
                    await self._replica.wait_for_state(run.inputs.have_changed, every_s)

    def _record_run(self, name: str, rejections: Sequence[_Rejection], *, was_skipped: bool = False) -> None:
        """Record a run as failed if a command was rejected that stale state does not explain.

        Each run reads the state that rejected the previous run's commands, so the same command is not stale twice.
        """
        earlier_commands = self._rejected_commands.get(name, set())
        self._rejected_commands[name] = {rejection.command for rejection in rejections}
        for rejection in rejections:
            if rejection.code not in STALE_STATE_CODES or rejection.command in earlier_commands:
                self.reports[name].record_failure(CommandRejected(rejection.message))
                return
        self.reports[name].record_success(self._wall_s(), was_skipped=was_skipped)

    async def _run_controller_once(self, name: str, policy: Policy) -> _ControllerRunResult:
        """Run a controller once and propose its commands."""
        report = self.reports[name]

        def decide(state: State) -> tuple[bool, bool, list[Command], float]:
            start_s = self._thread_time_s()
            enabled = state.controller(name).enabled
            paused = state.is_paused and name not in RUN_WHILE_PAUSED
            commands = policy(state) if not paused and not find_disabled_controller(state, name) else []
            return enabled, paused, commands, min(self._thread_time_s() - start_s, MAX_COUNTED_RUN_S)

        async with self._consensus_turn:
            read_result = await self._replica.read(partial(self._input_recorder.run_query, decide))
        (report.enabled, was_paused, commands, cpu_s), inputs = read_result.value
        index, rejections = await self._propose_commands(name, commands)
        index = max(index, read_result.index)
        return _ControllerRunResult(index, cpu_s, rejections, len(commands), inputs, was_paused)

    async def _propose_commands(self, name: str, commands: Sequence[Command]) -> tuple[int, list[_Rejection]]:
        """Propose commands in batches. Return the index of the last Raft log entry, or 0, and the rejections.

        Commands that the Raft log cannot accept are skipped, because they would block the others.
        """
        valid_commands: list[tuple[Command, bytes]] = []
        index, rejections = 0, []
        for command in commands:
            data = encode_command(command)
            if problem := explain_invalid_command(data):
                self.refusals["unfit"] = self.refusals.get("unfit", 0) + 1
                kind = command_wire_name(command)
                log.warning("event=command_unfit controller=%s command=%s detail=%s", name, kind, problem)
                rejections.append(_Rejection(data, "unfit", f"{kind} is invalid: {problem}"))
            else:
                valid_commands.append((command, data))
        for batch in split_into_batches(valid_commands, lambda pair: len(pair[1]), MAX_BATCH_COMMANDS, MAX_BATCH_BYTES):
            index, batch_rejections = await self._propose_batch(name, batch)
            rejections += batch_rejections
        return index, rejections

    async def _propose_batch(self, name: str, batch: Sequence[tuple[Command, bytes]]) -> tuple[int, list[_Rejection]]:
        """Propose a batch, and return the index of its Raft log entry and the rejections."""
        rejections = []
        proposed = await self._replica.propose([data for _, data in batch])
        self.commands += len(batch)
        for (command, data), result in zip(batch, proposed.results, strict=True):
            if isinstance(result, Rejected):
                message = f"{command_wire_name(command)} was rejected: {result.detail}"
                rejections.append(_Rejection(data, result.code, message))
                self.refusals[result.code] = self.refusals.get(result.code, 0) + 1
                level = logging.DEBUG if result.code in STALE_STATE_CODES else logging.WARNING
                log.log(
                    level,
                    "event=command_refused controller=%s command=%s code=%s index=%d detail=%s",
                    name,
                    type(command).__name__,
                    result.code,
                    proposed.index,
                    result.detail,
                )
        return proposed.index, rejections

    async def _run_rating_fit_loop(self) -> None:
        """Record the champion's rating of each config with a `target_elo`, whenever a fit has changed it."""
        report = self.reports["target_elo"]
        while True:
            await asyncio.sleep(LEADER_POLL_INTERVAL_S * 4)
            if not self._is_leader():
                report.mark_idle()
                continue
            start_s = self._monotonic_s()
            try:
                inputs = (await self._replica.read(target_elo.collect_rating_inputs)).value
                commands = []
                for fit_input in inputs:
                    if fit := (await self._ratings.get_ratings(fit_input.source)).fit:
                        commands += target_elo.record_champion_rating(fit_input, fit)
                duration_s = min(self._monotonic_s() - start_s, MAX_COUNTED_FIT_S)
                _, rejections = await self._propose_commands("target_elo", commands)
            except ReplicaError as error:
                report.record_failure(error)
                continue
            self._record_run("target_elo", rejections)
            # The cache does not throttle quick fits, which compete with the consensus thread for the GIL.
            await asyncio.sleep(SLEEP_FACTOR * duration_s)

    async def _run_liveness_probes(self) -> None:
        report = self.reports["liveness"]
        while True:
            await asyncio.sleep(LEADER_POLL_INTERVAL_S * 4)
            if not self._is_leader():
                report.mark_idle()
                continue
            try:
                commands = await self._probe_suspect_nodes()
                # Probes take up to 2 seconds, so check that this node is still the leader.
                _, rejections = await self._propose_commands("liveness", commands if self._is_leader() else [])
            except ReplicaError as error:
                report.record_failure(error)
                continue
            self._record_run("liveness", rejections)

    async def _probe_suspect_nodes(self) -> list[Command]:
        """Probe the suspect nodes, and return a command for each node that responded."""
        node_id = self._replica.status().node_id
        read_result = await self._replica.read(partial(suspect_probes.select_suspects_to_probe, leader=node_id))
        suspects = read_result.value
        witnesses = await asyncio.gather(*(self._probe_suspect(suspect, node_id) for suspect in suspects))
        return [
            VouchForPeer(suspect.peer, suspect.incarnation, witness)
            for suspect, witness in zip(suspects, witnesses, strict=True)
            if witness
        ]

    async def _probe_suspect(self, suspect: SuspectNode, node_id: str) -> str:
        """Return the name of a node that can reach the suspect, or "" if none can. This node is tried first."""
        if await is_node_reachable(self._http, suspect.peer, suspect.address):
            return node_id
        results = await asyncio.gather(*(self._probe_via_node(*helper, suspect.peer) for helper in suspect.helpers))
        for (helper_name, _), is_reachable in zip(suspect.helpers, results, strict=True):
            if is_reachable:
                return helper_name
        return ""

    async def _probe_via_node(self, helper: str, address: str, peer: str) -> bool:
        """Ask the node `helper` at `address` to probe `peer`, and return whether `peer` responded."""
        url = f"{address}/probes/{quote(peer, safe='')}"
        try:
            response = await self._http.get(url, headers={TARGET_HEADER: helper}, timeout=INDIRECT_TIMEOUT_S)
            return response.is_success and response.json().get("answers") is True
        except httpx.HTTPError, httpx.InvalidURL, ValueError, AttributeError:
            return False
