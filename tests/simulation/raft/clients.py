"""Clients that add work and retry requests with an unknown outcome under the same request ID."""

from __future__ import annotations

from collections.abc import Callable

from ringrift_cluster.raft.proposals import Outcome
from ringrift_cluster.raft.voter import Voter
from statemachine.commands import IdempotentCommand, encode_command
from statemachine.commands.work import AddWork
from statemachine.errors import Done
from statemachine.machine import StateMachine
from statemachine.replica import CommittedProposal, Consistency, OutcomeUnknown, ReplicaError
from tests.simulation.raft.checks import InvariantChecks
from tests.simulation.raft.voter import VoterMachine
from tests.simulation.raft.world import InvariantError, World

FAR_MS = 10**12
REQUEST_TIMEOUT_S = 2.0


class Client:
    """A client that sends one request at a time and picks a voter for each attempt.

    Every attempt names a different work item, so a request that took effect twice leaves two rows. Occasionally the
    network duplicates a request: the same ID also goes to another voter, or is sent again seconds later.
    """

    def __init__(self, number: int, world: World, voters: list[VoterMachine], checks: InvariantChecks) -> None:
        self._number = number
        self._world = world
        self._voters = voters
        self._checks = checks
        self._requests = 0
        self.stopped = False
        self.idle = True

    def start(self) -> None:
        self._world.schedule_after(self._world.draw_uniform(0.0, 0.1), self._send_next_request)

    def _send_next_request(self) -> None:
        if self.stopped:
            self.idle = True
            return
        self.idle = False
        self._requests += 1
        if self._world.draw_bool(0.15):
            self._read()
        else:
            self._send_attempt(f"r{self._number}.{self._requests}", 1)

    def _schedule_next_request(self) -> None:
        self._world.schedule_after(self._world.draw_uniform(0.001, 0.2), self._send_next_request)

    def _choose_voter(self) -> VoterMachine | None:
        alive = [v for v in self._voters if v.alive]
        return self._world.rng.choice(alive) if alive else None

    def _build_command(self, request: str, attempt: str) -> bytes:
        # No executor can run this item, so its row remains. Every tenth item expires immediately.
        item = AddWork(
            work=f"{request}:{attempt}",
            work_type=f"kind{self._requests % 40}",
            params={"n": "x" * 40},
            ttl_ms=int(self._requests % 10 == 0),
        )
        return encode_command(IdempotentCommand(request=request, expires_at_ms=FAR_MS, command=item))

    def _send_attempt(self, request: str, attempt: int) -> None:
        command = self._build_command(request, str(attempt))
        if self._world.draw_bool(0.1):
            # Both copies of the request are in flight at the same time.
            self._send_duplicate(request, f"{attempt}-double")

        def done(outcome: Outcome | None) -> None:
            if isinstance(outcome, CommittedProposal):
                if not isinstance(outcome.results[0], Done):
                    raise InvariantError(f"request {request} was refused: {outcome.results[0]}")
                self._checks.acknowledged[request] = outcome.index
                if self._world.draw_bool(0.05):
                    self._world.schedule_after(
                        self._world.draw_uniform(0.0, 4.0), lambda: self._send_duplicate(request, "late")
                    )
                self._schedule_next_request()
                return
            if outcome is None or isinstance(outcome, OutcomeUnknown):
                self._checks.unknown += 1
            else:
                self._checks.refused.append(f"{request}:{attempt}")
            self._world.schedule_after(
                self._world.draw_uniform(0.01, 0.2), lambda: self._send_attempt(request, attempt + 1)
            )

        self._send_to_voter(lambda node, answer: node.submit([command], REQUEST_TIMEOUT_S, answer), done)

    def _send_duplicate(self, request: str, attempt: str) -> None:
        command = self._build_command(request, attempt)

        def done(outcome: Outcome | None) -> None:
            if isinstance(outcome, CommittedProposal) and not isinstance(outcome.results[0], Done):
                raise InvariantError(f"the double of request {request} was refused: {outcome.results[0]}")

        self._send_to_voter(lambda node, answer: node.submit([command], REQUEST_TIMEOUT_S, answer), done)

    def _send_to_voter(
        self,
        ask: Callable[[Voter, Callable[[Outcome], None]], None],
        done: Callable[[Outcome | None], None],
    ) -> None:
        """Send a request to a voter. `done` receives the response, or None if the voter crashed first."""
        voter = self._choose_voter()
        if voter is None:
            self._world.schedule_after(0.1, lambda: self._send_to_voter(ask, done))
            return
        life = voter.life
        asked_at = self._world.now
        answered = False

        def answer(outcome: Outcome) -> None:
            nonlocal answered
            if answered:
                raise InvariantError(f"{voter.name} answered twice: {outcome}")
            answered = True
            done(outcome)

        def lost() -> None:
            nonlocal answered
            if answered:
                return
            if voter.life != life:
                answered = True
                done(None)
                return
            if not voter.paused and self._world.now - max(asked_at, voter.resumed_at) > 3 * REQUEST_TIMEOUT_S:
                raise InvariantError(f"{voter.name} never answered a request of {asked_at:.1f}")
            self._world.schedule_after(0.5, lost)

        voter.call(lambda node: ask(node, answer))
        self._world.schedule_after(0.5, lost)

    def _read(self) -> None:
        voter = self._choose_voter()
        if voter is None:
            self._schedule_next_request()
            return
        before = self._checks.acknowledged_to
        life = voter.life
        answered = False

        def reader(found: StateMachine | ReplicaError) -> None:
            nonlocal answered
            answered = True
            if isinstance(found, StateMachine):
                self._checks.reads += 1
                if found.index < before:
                    raise InvariantError(
                        f"a linearizable read at {voter.name} saw {found.index}, {before} was acknowledged"
                    )
            self._schedule_next_request()

        def lost() -> None:
            nonlocal answered
            if not answered and voter.life != life:
                answered = True
                self._schedule_next_request()
            elif not answered:
                self._world.schedule_after(0.5, lost)

        voter.call(lambda node: node.reads.submit(Consistency.LINEARIZABLE, 0, 1.0, reader))
        self._world.schedule_after(0.5, lost)
