"""A simulated operator who configures the cluster, drains nodes, and submits, pauses and cancels work."""

from __future__ import annotations

from random import Random

from ringrift_cluster.raft.proposals import Outcome
from statemachine import settings as st
from statemachine.commands import Command, IdempotentCommand, encode_command
from statemachine.commands.cluster import ChangeSetting, PauseCluster
from statemachine.commands.jobs import StopJob
from statemachine.commands.peers import DrainPeer
from statemachine.commands.work import AddWork, CancelWork
from statemachine.errors import Done
from statemachine.replica import CommittedProposal
from statemachine.schema.work import OPEN_WORK
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.templates import Template
from statemachine.types import Needs
from tests.simulation.raft.job_checks import JobChecks
from tests.simulation.raft.voter import VoterMachine
from tests.simulation.raft.world import World

FAR_MS = 10**12
_TIMING = st.Timing(
    heartbeat_ms=400,
    suspect_after_ms=1_500,
    dead_after_ms=3_000,
    lease_ms={"default": 5_200},
    start_within_ms=4_000,
    timeout_ms={"default": 60_000},
    backoff_ms=200,
    backoff_cap_ms=1_000,
    grace_ms=100,
)
_STAGE = Stage("program", needs=Needs(cpu_slots=1))
_GAME = GameConfig(
    initial=_STAGE,
    selfplay=Selfplay(_STAGE, stock=3),
    training=Training(_STAGE, games_between=20, window_games=40),
    gate=Gate(_STAGE, floor_games=4, cap_games=8, groups_per_job=2, baseline_games=4),
)
SETTINGS = {
    "timing": _TIMING,
    "template/program": Template(("true",)),
    "config/game": _GAME,
}


class Operator:
    """Sends commands to random voters and retries them a limited number of times."""

    def __init__(self, world: World, voters: list[VoterMachine], job_checks: JobChecks) -> None:
        self._world = world
        self._voters = voters
        self._job_checks = job_checks
        self._orders = 0

    def start(self) -> None:
        for name, value in SETTINGS.items():
            self._order(ChangeSetting(name, settings_codec.encode(value)), rounds=1_000)
        if self._world.gangs:
            self._world.schedule_after(1.0, self._add_gang)

    def _add_gang(self) -> None:
        """Keep a few gangs queued, which compete with the pipeline for the nodes."""
        state = self._job_checks.machine.state
        group = state.index.group("gang", "")
        if group is None or len(group.queue) < 2:
            name = f"gang-{self._orders}"
            self._order(AddWork(name, "gang", priority=90, template="program", needs=Needs(nodes=2)))
        self._world.schedule_after(0.7, self._add_gang)

    def act(self, rng: Random) -> None:
        """Send one command that an operator might issue during an incident."""
        state = self._job_checks.machine.state
        peers = sorted(state.peers)
        live = sorted(name for peer in peers for name in state.index.live_jobs_of(peer))
        open_items = sorted(w.work for w in state.work.values() if w.status in OPEN_WORK and w.spec.template)
        match rng.choice(["drain", "pause", "cancel", "stop"]):
            case "drain" if peers:
                peer = rng.choice(peers)
                self._order(DrainPeer(peer, True, "a test", state.now_ms + 500))
                self._world.schedule_after(rng.uniform(0.5, 2.0), lambda: self._order(DrainPeer(peer, False)))
            case "pause":
                self._order(PauseCluster(True, "a test"), rounds=1)
                self._world.schedule_after(rng.uniform(0.3, 1.5), lambda: self._order(PauseCluster(False)))
            case "cancel" if open_items:
                self._order(CancelWork(rng.choice(open_items), "a test"))
            case "stop" if live:
                job = state.jobs[rng.choice(live)]
                self._order(StopJob(job.job, job.fence, "a test"))

    def resume_work(self) -> None:
        """Resume work, because a delayed pause command may have arrived after the matching resume command."""
        self._order(PauseCluster(False), rounds=1_000)

    def burst(self, voter: VoterMachine) -> None:
        """Propose one work item at this voter without waiting for the response."""
        self._orders += 1
        item = AddWork(f"burst-{self._orders}", "burst", params={"n": "y" * 1_000}, ttl_ms=1)
        voter.call(lambda node: node.submit([encode_command(item)], 2.0, lambda outcome: None))

    def _order(self, command: Command, rounds: int = 10) -> None:
        self._orders += 1
        order = IdempotentCommand(f"order-{self._orders}", FAR_MS, command)  # type: ignore[arg-type]
        self._send_attempt(encode_command(order), rounds)

    def _send_attempt(self, order: bytes, rounds: int) -> None:
        """Resend the same encoded command to available voters until a response confirms that it took effect."""
        alive = [v for v in self._voters if v.alive]
        done = False

        def answer(outcome: Outcome) -> None:
            nonlocal done
            done = isinstance(outcome, CommittedProposal) and isinstance(outcome.results[0], Done)

        def again() -> None:
            if not done and rounds > 1:
                self._send_attempt(order, rounds - 1)

        if alive:
            self._world.rng.choice(alive).call(lambda node: node.submit([order], 1.0, answer))
        self._world.schedule_after(self._world.draw_uniform(0.4, 1.2), again)
