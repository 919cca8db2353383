"""Copies the state of a config and its experiment branches, so that a slow comparison needs no access to the state."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from msgspec import Struct

from ringrift_cluster.controllers.experiments.branch_differences import list_overridden_settings
from ringrift_cluster.controllers.experiments.branches import explain_why_branch_is_stalled
from ringrift_cluster.protocol.branches import OwnSetting
from statemachine.accounting import costs, spending
from statemachine.champions.periods import list_champion_periods
from statemachine.evaluation.meetings import PlanScoreboard
from statemachine.evaluation.progress import get_plan_results
from statemachine.models.registry import participant_model_digest
from statemachine.schema.branches import Branch
from statemachine.schema.champions import ChampionPeriod
from statemachine.schema.figures import Spent
from statemachine.schema.models import Model
from statemachine.schema.peers import PeerStatus
from statemachine.schema.populations import Population
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State


class ConfigProgress(Struct, frozen=True):
    """A snapshot of a config's resource usage, game count and champion."""

    spent: Spent
    games: int
    champion: str
    #: False for a branch that has at most its initial model.
    has_trained: bool = True


class ConfigWithBranches(Struct, frozen=True):
    """A snapshot of a game config and its experiment branches."""

    parent: str
    config: GameConfig
    branches: tuple[Branch, ...]
    #: The standings of the parent config and of each branch, by config name.
    standings: Mapping[str, ConfigProgress]
    #: The settings that each branch overrides.
    differences: Mapping[str, list[OwnSetting]]
    #: The current champions and the players of `tests`, by digest. A rating fit has all former champions.
    models: Mapping[str, Model]
    #: Whether the price of every machine is known.
    priced: bool
    #: Population-based training runs, by group name.
    populations: Mapping[str, Population]
    #: The periods as champion of the parent config and of each branch, oldest first.
    periods: Mapping[str, Sequence[ChampionPeriod]]
    #: For each stalled branch, the reason why it is not training.
    stall_reasons: Mapping[str, str] = {}
    #: The final test of each branch that has one.
    tests: Mapping[str, PlanScoreboard] = {}
    is_paused: bool = False

    def get_parent_spending(self, branch: Branch) -> Spent:
        """Return the parent's spending when the branch was finally compared, or else now."""
        return (branch.comparison and branch.comparison.parent_spent) or self.standings[self.parent].spent


class ExperimentRuns(Struct, frozen=True):
    """The runs of one experiment, including its control runs, in start order."""

    parent: str
    name: str
    runs: tuple[Branch, ...]


def group_branches_by_experiment(branches: Iterable[Branch]) -> dict[str, ExperimentRuns]:
    """Group experiment branches by parent config and group name, in start order."""
    runs_by_group: dict[str, list[Branch]] = {}
    for branch in sorted(branches, key=lambda branch: branch.seq):
        runs_by_group.setdefault(f"{branch.spec.parent}.{branch.spec.group}", []).append(branch)
    groups = {}
    for key, runs in runs_by_group.items():
        first_spec = runs[0].spec
        groups[key] = ExperimentRuns(first_spec.parent, first_spec.group, tuple(runs))
    return groups


def snapshot_config_and_branches(state: State, parent: str) -> ConfigWithBranches:
    """Take a snapshot of a game config and its experiment branches."""
    config = state.config(parent)
    assert config is not None  # A branch is deleted together with its parent.
    branches = state.index.branches.get(parent, {})
    spent = spending.compute_spending_by_config(state, {parent, *branches})
    standings = {}
    for key, usage in spent.items():
        totals = state.totals.get(key)
        games = totals.games if totals else 0
        standings[key] = ConfigProgress(usage, games, state.index.champions.get(key, ""), _has_trained(state, key))

    differences = {}
    stall_reasons = {}
    tests = {}
    for key, branch in branches.items():
        differences[key] = list_overridden_settings(state, branch)
        reason = explain_why_branch_is_stalled(state, branch)
        if reason:
            stall_reasons[key] = reason
        if branch.comparison and (test := state.plans.get(branch.comparison.test)):
            tests[key] = PlanScoreboard(test, dict(get_plan_results(state, test.spec.plan)))

    populations = {}
    for population in state.populations.values():
        if population.spec.parent == parent:
            populations[population.spec.group] = population

    is_priced = bool(spent[parent].cent_ms) and _are_all_alive_nodes_priced(state)
    digests = [row.champion for row in standings.values() if row.champion]
    digests += (participant_model_digest(player) for test in tests.values() for player in test.spec.players)
    champions = {digest: state.models[digest] for digest in digests}
    periods = list_champion_periods(state, [parent, *branches])
    return ConfigWithBranches(
        parent,
        config,
        tuple(branches.values()),
        standings,
        differences,
        champions,
        is_priced,
        populations,
        periods,
        stall_reasons,
        tests,
        is_paused=parent in state.paused_configs,
    )


def _has_trained(state: State, key: str) -> bool:
    models = (state.models[digest] for _, digest in reversed(state.index.models.get(key, ())))
    takeover = state.branches[key].taken_over if key in state.branches else None
    return any(model.generation for model in models) or bool(takeover and takeover.model and takeover.model.generation)


def _are_all_alive_nodes_priced(state: State) -> bool:
    """Return whether at least one node is alive, and the price of each such node is known."""
    alive_nodes = [name for name, peer in state.peers.items() if peer.status is PeerStatus.ALIVE]
    return bool(alive_nodes) and all(costs.hourly_price_cents(state, name) is not None for name in alive_nodes)
