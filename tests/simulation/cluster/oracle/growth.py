"""Asserts that a network grows only after a stall and a win, within its budget, and at no cost to other configs."""

from __future__ import annotations

from ringrift_cluster.extensions.autoscaler.demand import group_pending_items_into_demands
from statemachine.accounting.spending import compute_spending_by_config
from statemachine.commands import Command
from statemachine.commands.branches import TakeBackBranch
from statemachine.commands.growth import StartGrowth, SwitchNetwork
from statemachine.commands.models import PromoteModel
from statemachine.commands.orphans import RegisterOrphan
from statemachine.commands.work import AddWork, PlaceWork
from statemachine.evaluation.elo import get_config_match_results
from statemachine.models.networks import list_growth_attempts
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.growth import STALL_CANDIDATES
from tests.simulation.cluster.programs import GROWING_CONFIG, Programs
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World

#: The time in which an attempt must end once it has no right to continue, even if the leader fails.
MAX_DELAY_MS = 3 * MINUTE_MS


class GrowthOracle:
    def __init__(self, world: World, programs: Programs) -> None:
        self._world = world
        self._programs = programs
        #: The time since which the running attempt should have ended, or None.
        self._overdue_since_ms: int | None = None
        self._recovered_files: set[str] = set()
        world.cluster.observers.append(self._observe_command)

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.GROWTH, description)

    def _get_channels(self, digest: str) -> int:
        return self._programs.weights[digest].channels

    def _descends_from_recovered_model(self, digest: str) -> bool:
        """Return whether a model can stem from a switch that is gone, by the limit "A restore forgets decisions"."""
        while digest and digest not in self._recovered_files:
            digest = self._programs.weights[digest].parent
        return bool(digest)

    def _observe_command(self, command: Command) -> None:
        state = self._world.state
        match command:
            case RegisterOrphan(digest=digest):
                self._recovered_files.add(digest)
            case StartGrowth():
                self._check_start(command)
            case SwitchNetwork(gauntlet=name):
                self._check_switch(name)
            case TakeBackBranch(branch=name) if step := state.branches[name].growth:
                if self._get_channels(state.index.champions[GROWING_CONFIG]) >= step.larger.channels:
                    self._report(f"the champion still has the network of {name} after its rollback")
            case PromoteModel(config=key, model=model, previous=previous) if key == GROWING_CONFIG and previous:
                channels = self._get_channels(model), self._get_channels(previous)
                # The size of an imported model is 0.
                is_gated = command.evidence.kind == "gauntlet" and not self._descends_from_recovered_model(model)
                if all(channels) and channels[0] != channels[1] and is_gated:
                    self._report(f"a gating match changed the network from {channels[1]} to {channels[0]} channels")
            case AddWork(work_type="selfplay", config=key) if key in state.index.growth_parents:
                self._report(f"{key} plays its own games")
            case PlaceWork(work=name) if state.work[name].spec.config in state.index.growth_parents:
                if GROWING_CONFIG in state.paused_configs:
                    self._report(f"{name} was placed although its config is paused")

    def _check_start(self, start: StartGrowth) -> None:
        state = self._world.state
        champion = state.models[start.champion]
        unsuccessful_candidates = {
            test.spec.candidate
            for test in state.gauntlets.values()
            if test.spec.config == start.parent
            and test.status in ("rejected", "inconclusive")
            and test.started_at_ms >= champion.promoted_at_ms
        }
        if len(unsuccessful_candidates) < STALL_CANDIDATES:
            self._report(f"{start.branch} started after {len(unsuccessful_candidates)} unsuccessful candidates")
        *earlier_attempts, _ = list_growth_attempts(state, start.parent)
        if earlier_attempts and not earlier_attempts[-1].taken_over:
            models = (model for model in state.models.values() if model.config == start.parent)
            if (
                sum(model.created_at_ms > earlier_attempts[-1].finished_at_ms for model in models)
                < 2 * STALL_CANDIDATES
            ):
                self._report(f"{start.branch} started without a delay after {earlier_attempts[-1].branch}")

    def _check_switch(self, name: str) -> None:
        state = self._world.state
        test = state.gauntlets[name]
        takeover = state.branches[test.spec.config].taken_over
        players = test.spec.candidate, test.spec.opponent.partition("@")[0]
        if test.status != "accepted" or players != (takeover.champion, takeover.before):
            self._report(f"{name} did not show that the new champion beats the champion that it replaced")

    def check_step(self) -> None:
        state, now_ms = self._world.state, self._world.now_ms
        attempts = list_growth_attempts(state, GROWING_CONFIG)
        is_overdue = False
        for attempt in (attempt for attempt in attempts if not attempt.finished_at_ms):
            spent = compute_spending_by_config(state, [attempt.branch])[attempt.branch]
            is_over_budget = spent.machine_ms - attempt.start.machine_ms > attempt.spec.machine_ms
            is_overdue = is_over_budget or not state.configs()[GROWING_CONFIG].grows
            self._check_demand(attempt.branch)
        self._overdue_since_ms = (self._overdue_since_ms or now_ms) if is_overdue else None
        if self._overdue_since_ms and now_ms - self._overdue_since_ms > MAX_DELAY_MS:
            self._report(f"{attempts[-1].branch} runs beyond its budget, or although growth is off")
        if attempts and self._world.is_due_every(minutes=10):
            standings = get_config_match_results(state, GROWING_CONFIG).standings
            if any("equal-time" in standing.a + standing.b for standing in standings):
                self._report("the ratings include games at equal thinking time")

    def _check_demand(self, attempt: str) -> None:
        state = self._world.state
        other_items = sum(len(group.queue) for _, config, group in state.index.groups() if config != attempt)
        if sum(demand.items for demand in group_pending_items_into_demands(state)) > other_items:
            self._report(f"the autoscaler counts an item of {attempt}")
