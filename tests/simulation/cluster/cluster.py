"""The replicated state and the leader's controllers, with failovers, restores and a second replica."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable

from ringrift_cluster.controllers.manager import STALE_STATE_CODES
from ringrift_cluster.controllers.wall_time import WallTimeReporter
from ringrift_cluster.raft.recovery import upgrade_and_begin_new_cluster
from statemachine.commands import Command, encode_command, explain_invalid_command, unwrap_command
from statemachine.commands.cluster import ConfigureVoters
from statemachine.entries import decode_entry, encode_entry, replace_commands
from statemachine.errors import Done, Rejected, Result
from statemachine.feature_levels import VOTER_SECRETS
from statemachine.machine import StateMachine
from statemachine.secret_values import find_secret_ids
from statemachine.types import VoterInfo
from tests.simulation.cluster.findings import Findings, Rule
from tests.simulation.cluster.units import SECRET_MARK, STEP_MS
from tests.support.fleet import Fleet, list_due_controllers
from tests.support.snapshots import download_as_follower, restore_as_follower, restore_from_snapshot

VOTER = VoterInfo("voter", "voter:8771")
#: Commands per proposal of a controller. Few, so that a failover often interrupts a decision.
PROPOSAL_COMMANDS = 2
#: A log entry advances the cluster clock by at most this time.
TICK_MS = 2_000
FIRST_WALL_MS = 1_800_000_000_000
#: The real time without a leader before each term. The terms take these values in turn.
OUTAGES_MS = (1_500, 40_000, 9 * 3_600_000, 700, 600_000)


class SimulatedCluster(Fleet):
    """A cluster whose log entries commit at once. `tests/simulation/raft` covers consensus."""

    def __init__(self, rng: random.Random, findings: Findings, level: int) -> None:
        self._rng = rng
        self._findings = findings
        self.cluster_id = self._new_id()
        self.earlier_ids: list[str] = []
        self.term = 1
        #: The true time, which also passes while the cluster has no leader.
        self.wall_ms = FIRST_WALL_MS
        #: Whether the leader has yet to compare its wall clock with the cluster clock.
        self.has_just_elected = False
        self._wall_time_reporter = WallTimeReporter()
        #: A replica that loaded a snapshot, and has applied every entry since.
        self._follower: StateMachine | None = None
        #: Called with each accepted command, whoever proposed it.
        self.observers: list[Callable[[Command], None]] = []
        #: Called with the name and the commands of each controller that has run, before the commands are proposed.
        self.decision_observers: list[Callable[[str, list[Command]], None]] = []
        #: Called with the results of those commands, unless a failover has interrupted them.
        self.result_observers: list[Callable[[str, list[tuple[Command, Result]]], None]] = []
        #: Called with the length of each period without a leader, at its end.
        self.outage_observers: list[Callable[[int], None]] = []
        #: The controllers that are enabled, but never reach a decision.
        self.crashing_controllers: set[str] = set()
        #: The settings that the autoscaler fails to change.
        self.unwritable_settings: set[str] = set()
        #: The number of accepted commands, by class name.
        self.accepted: Counter[str] = Counter()
        #: The number of proposals after which the leader fails, or None if no failure is planned.
        self.proposals_until_failover: int | None = None
        #: The feature level at which the cluster was created.
        self.first_level = level
        super().__init__(peers=0, level=level, profile=None)

    def configure_first_voter(self) -> None:
        """Create the cluster, with the defaults of the current feature level."""
        self.first_level = self.state.cluster.feature_level
        self.apply(ConfigureVoters((VOTER,)))

    def _new_id(self) -> str:
        return f"{self._rng.getrandbits(96):024x}"

    def apply(self, *commands: Command, step_ms: int = 0) -> list[Result]:
        return super().apply(*commands, step_ms=step_ms)

    def accepts(self, command: Command) -> bool:
        """Propose a command, and return whether it took effect."""
        return isinstance(self.apply(command)[0], Done)

    def apply_encoded(self, commands: list[bytes], step_ms: int = 0) -> list[Result]:
        self.elapsed_ms += step_ms
        self.wall_ms += step_ms
        index = self.machine.index + 1
        data = encode_entry(self.term, self.elapsed_ms, commands)
        entry, previous_level = decode_entry(data), self.state.cluster.feature_level
        results = self.machine.apply(index, self.term, entry)
        if self.machine.internal_errors:
            self._findings.report(Rule.CONSISTENCY, self.machine.last_internal_error)
        if previous_level < VOTER_SECRETS <= self.state.cluster.feature_level:
            self._follower = restore_as_follower(self.machine)
        elif self._follower is not None:
            concealed_commands = self.machine.concealed_commands
            self._follower.apply(
                index, self.term, replace_commands(data, concealed_commands) if concealed_commands else entry
            )
            if self._follower.chain != self.machine.chain:
                self._findings.report(Rule.REPLICAS, f"the digests differ after entry {index}: {entry.commands}")
                self._follower = None
        for command, result in zip(entry.commands, results, strict=True):
            if isinstance(result, Done):
                self._notify_observers(unwrap_command(command))
        return results

    def _notify_observers(self, command: Command) -> None:
        self.accepted[type(command).__name__] += 1
        for observe in self.observers:
            observe(command)

    def advance_clock(self) -> None:
        for _ in range(STEP_MS // TICK_MS):
            reports = self._wall_time_reporter.plan_report(self.state, self.wall_ms)
            self.apply_encoded([encode_command(report) for report in reports], TICK_MS)
        self.has_just_elected = False

    def run_controllers(self, now_ms: int) -> None:
        """Run the controllers that are due. A failover drops the commands that the old leader has not proposed yet."""
        term = self.term
        names = (name for name in list_due_controllers(now_ms - STEP_MS, now_ms) if self.term == term)
        self.run_policies(names=(name for name in names if name not in self.crashing_controllers))

    def _propose_decision(self, controller: str, commands: list[Command], step_ms: int) -> None:
        for observe_decision in self.decision_observers:
            observe_decision(controller, list(map(unwrap_command, commands)))
        results = []
        for start in range(0, len(commands), PROPOSAL_COMMANDS):
            results += self._propose_for_controller(controller, commands[start : start + PROPOSAL_COMMANDS])
            if self.count_leader_proposal():
                return
        for observe_results in self.result_observers:
            observe_results(controller, results)

    def _propose_for_controller(self, controller: str, commands: list[Command]) -> list[tuple[Command, Result]]:
        for command in commands:
            if problem := explain_invalid_command(encode_command(command)):
                self._findings.report(Rule.CONSISTENCY, f"the controller {controller} cannot propose: {problem}")
                return []
        results = list(zip(map(unwrap_command, commands), self.apply(*commands), strict=True))
        for command, result in results:
            if isinstance(result, Rejected) and result.code not in STALE_STATE_CODES:
                self._findings.report(Rule.CONSISTENCY, f"{command} of the controller {controller}: {result}")
        return results

    def count_leader_proposal(self) -> bool:
        """Count a proposal of the leader. Return True if the leader has failed after it."""
        if self.proposals_until_failover is None:
            return False
        self.proposals_until_failover -= 1
        if self.proposals_until_failover > 0:
            return False
        self._elect_leader()
        return True

    def _elect_leader(self, outage_ms: int = 0) -> None:
        self.proposals_until_failover = None
        self.term += 1
        outage_ms = outage_ms or OUTAGES_MS[self.term % len(OUTAGES_MS)]
        self.wall_ms += outage_ms
        for observe in self.outage_observers:
            observe(outage_ms)
        self.has_just_elected = True
        self.elapsed_ms = 0
        self.apply()

    def restart_voters(self, outage_ms: int = 0) -> None:
        """Load the state from disk, and elect a leader. The cluster clock has stood still in the meantime."""
        self.machine = restore_from_snapshot(self.machine)
        self._elect_leader(outage_ms)

    def restart_follower(self) -> None:
        """Replace the second replica with one that loads a snapshot of the leader's state."""
        if self._follower is not None and _list_rows(self._follower) != _list_rows(self.machine):
            self._findings.report(Rule.REPLICAS, "the rows of a replica that loaded a snapshot differ")
        if self.state.cluster.supports(VOTER_SECRETS):
            self._check_secrets()
        self._follower = restore_as_follower(self.machine)

    def _check_secrets(self) -> None:
        state = self.state
        if self._follower is not None and self._follower.state.secrets:
            self._findings.report(Rule.SECRETS, "the log has given a follower secret values")
        if SECRET_MARK.encode() in download_as_follower(self.machine):
            self._findings.report(Rule.SECRETS, "the snapshot of a follower contains a secret value")
        programs = (*state.templates().values(), *state.index.pinned_templates.values())
        commands = (item.command for item in state.work.values() if item.command)
        texts = [text for program in (*programs, *commands) for text in program.env.values()]
        ids = find_secret_ids([*texts, *state.autoscaling.provider])
        if lost_ids := ids - state.secrets.get_values(ids).keys():
            self._findings.report(Rule.SECRETS, f"the voter has lost the secrets {sorted(lost_ids)}")

    def back_up(self) -> StateMachine:
        return restore_from_snapshot(self.machine)

    def restore(self, backup: StateMachine) -> None:
        """Continue from a backup under a new cluster ID, as `ringrift-node cluster restore` does."""
        previous_id, self.cluster_id = self.cluster_id, self._new_id()
        self.earlier_ids.append(previous_id)
        upgrade_and_begin_new_cluster(backup, self.cluster_id, VOTER, "restored", previous_id)
        self.machine = restore_from_snapshot(backup)
        self._follower = None
        self._elect_leader()


def _list_rows(machine: StateMachine) -> dict[str, dict[str, object]]:
    return {name: dict(rows) for name, rows in machine.state.tables.items()}
