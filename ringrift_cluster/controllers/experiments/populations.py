"""Runs the rounds of population-based training (PBT).

After each fraction of the machine-time budget, the members' champions play each other. The weakest member is then
replaced by a copy of the strongest, with mutated settings. A member whose jobs fail counts as the weakest.

The matches form a round-robin plan that is named after the round, so a new leader can find the plan and resume it. All
random choices derive from the population's seed and the round number.
"""

from __future__ import annotations

from collections.abc import Mapping
from random import Random
from typing import NamedTuple

import msgspec

from ringrift_cluster.controllers.evaluation.pairings import games_per_group, rated_player_name
from ringrift_cluster.controllers.experiments.branches import HOUR_MS
from ringrift_cluster.controllers.experiments.population_rules import (
    choose_member_replacement,
    games_of_round,
    mutate_setting_value,
    parse_setting_range,
)
from ringrift_cluster.controllers.work_items import is_available
from statemachine import queries
from statemachine.accounting import spending
from statemachine.commands import Command
from statemachine.commands.branches import EndBranch
from statemachine.commands.plans import StartPlan
from statemachine.commands.populations import ROUNDS, EndRound, Round
from statemachine.evaluation.elo import rankings
from statemachine.evaluation.progress import plan_results
from statemachine.models.registry import participant_model_digest
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.schema.plans import Plan, PlanStatus
from statemachine.schema.populations import Population
from statemachine.settings import branches as branch_settings
from statemachine.state import State
from statemachine.tallies import ConfigResults
from statemachine.types import Format

#: Number of attempts to draw a valid mutation. If all are invalid, the strongest member's settings are copied
#: unchanged.
MAX_MUTATION_ATTEMPTS = 8
#: The highest priority that a work item can have.
MAX_PRIORITY = 1_000
#: Members with one of these statuses do not take part in a round.
EXCLUDED_STATUSES = frozenset({BranchStatus.CANCELLED, BranchStatus.FAILED})


def run_populations(state: State) -> list[Command]:
    """For each population, start the round that is due, or end the round whose matches have finished."""
    return [command for population in state.populations.values() for command in _advance_population(state, population)]


def member_branches(state: State, population: Population) -> list[Branch]:
    return [state.branches[spec.branch] for spec in population.spec.members]


def _advance_population(state: State, population: Population) -> list[Command]:
    members = member_branches(state, population)
    running = [entry for entry in members if entry.status is BranchStatus.RUNNING]
    last_round = population.rounds[-1].number if population.rounds else 0
    # After all members have ended, a final round determines the strongest.
    due_round = ROUNDS * total_machine_ms(state, members) // population.spec.machine_ms if running else ROUNDS
    if running and due_round >= ROUNDS:
        reason = f"the population has used its machine-time budget of {population.spec.machine_ms / HOUR_MS:g} h"
        return [EndBranch(entry.branch, str(BranchStatus.COMPLETED), reason) for entry in running]
    plans = (state.plans.get(population.round_plan_name(number)) for number in range(last_round + 1, due_round + 1))
    plan = next(((number, entry) for number, entry in enumerate(plans, last_round + 1) if entry is not None), None)
    if plan is not None:
        number, matches = plan
        is_finished = matches.status is not PlanStatus.RUNNING
        return (
            [EndRound(population.spec.population, _evaluate_round(state, population, number, matches))]
            if is_finished
            else []
        )
    if due_round <= last_round:
        return []
    return [
        _start_round(
            state,
            population,
            due_round,
            running or [entry for entry in members if entry.status is BranchStatus.COMPLETED],
        )
    ]


def _failed_members(state: State, population: Population) -> list[Branch]:
    """Return the members whose jobs failed, possibly because of their settings."""
    return [member for member in member_branches(state, population) if member.status is BranchStatus.FAILED]


def total_machine_ms(state: State, members: list[Branch]) -> int:
    """Return the total machine time that the members have used."""
    spent = spending.current_spending(state, [member.branch for member in members])
    return sum(spent[member.branch].machine_ms - member.start.machine_ms for member in members)


def _start_round(state: State, population: Population, number: int, members: list[Branch]) -> Command:
    """Start the matches of a round, or end the round immediately if all members have the same champion."""
    parent = population.spec.parent
    config = state.configs()[parent]
    champions = {one.branch: queries.champion_digest(state, one.branch) for one in members}
    available = [one for one in members if is_available(state, champions[one.branch])]
    players = tuple(rated_player_name(one, config) for one in dict.fromkeys(champions[one.branch] for one in available))
    if len(players) < 2:
        champion_trainers = [one for one in available if _is_own_champion(state, one, champions[one.branch])]
        return EndRound(
            population.spec.population,
            _build_round_result(state, population, number, {}, _failed_members(state, population), champion_trainers),
        )
    group_size = games_per_group(config)
    games = max(games_of_round(len(players)) // (len(players) - 1) // group_size, 1) * group_size
    # Outrank gating matches, which are queued continuously. A weak member wastes machine time until the round ends.
    priority = min(config.gate.stage.priority + 1, MAX_PRIORITY)
    note = "decides which population member is replaced by a copy of the strongest"
    return StartPlan(
        population.round_plan_name(number), parent, Format.ROUND_ROBIN, players, games, priority=priority, note=note
    )


class _RatedMember(NamedTuple):
    elo: float
    stderr: float


def _evaluate_round(state: State, population: Population, number: int, plan: Plan) -> Round:
    """Rate the members from the matches of a round, and decide which member to replace."""
    if plan.status is not PlanStatus.COMPLETED:
        return Round(number)
    # Use only this round's matches, because the games that promoted a model overestimate its strength.
    table = ConfigResults("", tuple(plan_results(state, plan.spec.plan).values()), {})
    rated = {one.participant: _RatedMember(one.elo, one.stderr) for one in rankings(table)}
    mean = sum(one.elo for one in rated.values()) / len(rated)
    members = [one for one in member_branches(state, population) if one.status not in EXCLUDED_STATUSES]
    member_players = [(one, player) for one in members if (player := _member_player(state, one, rated))]
    # If members share a champion, prefer the member that trained it, because its settings produced that model.
    member_players.sort(key=lambda one: not _is_own_champion(state, one[0], participant_model_digest(one[1])))
    elo = {one.branch: (round(rated[player].elo - mean), round(rated[player].stderr)) for one, player in member_players}
    failed = _failed_members(state, population)
    selection = choose_member_replacement(rated, always=bool(failed))
    # Unplayed matches may split the members into two groups that cannot be compared.
    if selection is None or any(not one.player for one in plan.forfeits):
        return Round(number, elo)
    weak = failed or [one for one, player in member_players if player == selection.weakest]
    return _build_round_result(
        state, population, number, elo, weak, [one for one, player in member_players if player == selection.strongest]
    )


def _is_own_champion(state: State, member: Branch, champion: str) -> bool:
    """Return whether a member trained this champion itself instead of inheriting it."""
    return state.models[champion].config == member.branch


def _build_round_result(
    state: State,
    population: Population,
    number: int,
    elo: dict[str, tuple[int, int]],
    weak: list[Branch],
    strong: list[Branch],
) -> Round:
    """Build a round's result, in which a weak member is replaced by a copy of the first running strong member.

    No member is replaced in the final round, or if either list has no eligible member.
    """
    weak = [member for member in weak if member.status in (BranchStatus.RUNNING, BranchStatus.FAILED)]
    strong = [member for member in strong if member.status is BranchStatus.RUNNING]
    if not weak or not strong or number == ROUNDS:
        return Round(number, elo)
    # Replace the weak member that has trained for the longest time since it was started or last replaced.
    weakest, strongest = min(weak, key=lambda member: max(member.since, member.seq)), strong[0]
    changes = _mutated_overrides(state, population, strongest, Random(f"{population.spec.seed} {number}"))
    return Round(number, elo, weakest.branch, strongest.branch, changes)


def _member_player(state: State, member: Branch, rated: Mapping[str, object]) -> str:
    """Return the player that represented a member in a round. The member may have promoted a newer champion since."""
    own_champions = (
        digest for digest in queries.champion_history(state, member.branch) if state.models[digest].seq > member.since
    )
    players = {participant_model_digest(player): player for player in rated}
    return next((players[digest] for digest in (*own_champions, member.model) if digest in players), "")


def _mutated_overrides(state: State, population: Population, strongest: Branch, rng: Random) -> dict[str, str]:
    """Return the strongest member's overrides, with each varied setting mutated by one step."""
    parent = population.spec.parent
    config = state.settings[f"config/{parent}"].value
    for _ in range(MAX_MUTATION_ATTEMPTS):
        changes = dict(strongest.spec.changes)
        for path, text in population.spec.vary.items():
            changes[path] = _mutate_value(path, text, changes[path], rng)
        try:
            branch_settings.build_branch_config(parent, config, changes)
        except ValueError:
            continue
        return changes
    return strongest.spec.changes


def _mutate_value(path: str, text: str, value: str, rng: Random) -> str:
    """Mutate a JSON-encoded setting and preserve its JSON type. Job parameters are encoded as strings."""
    old = msgspec.json.decode(value)
    is_text = isinstance(old, str)
    new = mutate_setting_value(parse_setting_range(path, text), old if is_text else value, rng)
    return msgspec.json.encode(new).decode() if is_text else new
