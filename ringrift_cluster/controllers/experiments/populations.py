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
from msgspec.structs import replace

from ringrift_cluster.controllers.evaluation.pairings import games_per_group, rated_player_name
from ringrift_cluster.controllers.experiments.branches import HOUR_MS
from ringrift_cluster.controllers.experiments.population_rules import (
    MemberReplacement,
    choose_member_replacement,
    count_round_games_per_member,
    mutate_setting_value,
    parse_setting_range,
)
from ringrift_cluster.controllers.work_items import is_available
from ringrift_cluster.scheduler.second_opinions import find_nodes_for_second_opinion
from statemachine import generated_ids, queries
from statemachine.accounting import spending
from statemachine.commands import AttributedCommand, Command
from statemachine.commands.branches import EndBranch
from statemachine.commands.origins import Purpose
from statemachine.commands.plans import OneSidedSprt, StartPlan, StartPlan2
from statemachine.commands.populations import ROUNDS, EndRound, Round
from statemachine.evaluation.elo import compute_rankings
from statemachine.evaluation.progress import get_plan_results
from statemachine.models.registry import participant_model_digest
from statemachine.origins import build_pipeline_origin, get_test_origin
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
#: The test that confirms a replacement only has to show which of the two members is ahead.
CHECK_SPRT, MAX_CHECK_GAMES = OneSidedSprt(-50_000, 50_000), 1_000
#: Members with one of these statuses do not take part in a round.
EXCLUDED_STATUSES = frozenset({BranchStatus.CANCELLED, BranchStatus.FAILED})


def advance_population_rounds(state: State) -> list[Command]:
    """For each population, start the round that is due, or end the round whose matches have finished."""
    commands: list[Command] = []
    for population in state.populations.values():
        commands += _advance_population(state, population)
    return commands


def list_member_branches(state: State, population: Population) -> list[Branch]:
    return [state.branches[spec.branch] for spec in population.spec.members]


def choose_round_plan_name(state: State, population: Population, number: int) -> str:
    name = generated_ids.build_population_round_id(population.spec.population, number)
    return generated_ids.skip_taken_id(name, state.plans, state.gauntlets)


def _advance_population(state: State, population: Population) -> list[Command]:
    members = list_member_branches(state, population)
    running = [member for member in members if member.status is BranchStatus.RUNNING]
    last_round = population.rounds[-1].number if population.rounds else 0
    if running:
        due_round = ROUNDS * sum_member_machine_time_ms(state, members) // population.spec.machine_ms
        if due_round >= ROUNDS:
            reason = f"the population has used its machine-time budget of {population.spec.machine_ms / HOUR_MS:g} h"
            return [EndBranch(member.branch, str(BranchStatus.COMPLETED), reason) for member in running]
    else:
        # After all members have ended, a final round determines the strongest.
        due_round = ROUNDS
    if due_round <= last_round:
        return []

    for number in range(last_round + 1, due_round + 1):
        plan = state.plans.get(choose_round_plan_name(state, population, number))
        if plan is None:
            continue
        if plan.status is PlanStatus.RUNNING:
            return []
        result, selection = _rate_members_and_choose_replacement(state, population, number, plan)
        return _end_round_after_confirmation(state, population, plan, result, selection)
    participants = running or [member for member in members if member.status is BranchStatus.COMPLETED]
    return [_start_round(state, population, due_round, participants)]


def _list_failed_members(state: State, population: Population) -> list[Branch]:
    """Return the members whose jobs failed, possibly because of their settings."""
    return [member for member in list_member_branches(state, population) if member.status is BranchStatus.FAILED]


def sum_member_machine_time_ms(state: State, members: list[Branch]) -> int:
    """Return the total machine time that the members have used."""
    spent = spending.compute_spending_by_config(state, [member.branch for member in members])
    return sum(spent[member.branch].machine_ms - member.start.machine_ms for member in members)


def _start_round(state: State, population: Population, number: int, members: list[Branch]) -> Command:
    """Start the matches of a round, or end the round immediately if all members have the same champion."""
    parent = population.spec.parent
    config = state.configs()[parent]
    champions = []
    champion_trainers = []
    for member in members:
        champion = queries.champion_digest(state, member.branch)
        if not is_available(state, champion):
            continue
        if champion not in champions:
            champions.append(champion)
        if _was_champion_trained_by_member(state, member, champion):
            champion_trainers.append(member)
    if len(champions) < 2:
        failed = _list_failed_members(state, population)
        result = _build_round_result(state, population, number, {}, failed, champion_trainers)
        return EndRound(population.spec.population, result)

    players = tuple(rated_player_name(champion, config) for champion in champions)
    group_size = games_per_group(config)
    games_per_opponent = count_round_games_per_member(len(players)) // (len(players) - 1)
    games = max(games_per_opponent // group_size, 1) * group_size
    # Outrank gating matches, which are queued continuously. A weak member wastes machine time until the round ends.
    priority = min(config.gate.stage.priority + 1, MAX_PRIORITY)
    note = "decides which population member is replaced by a copy of the strongest"
    name = choose_round_plan_name(state, population, number)
    start = StartPlan(name, parent, Format.ROUND_ROBIN, players, games, priority=priority, note=note)
    origin = build_pipeline_origin(Purpose.POPULATION_ROUND, group=population.spec.population, number=number)
    return AttributedCommand(origin, start)


class _RatedMember(NamedTuple):
    elo: float
    stderr: float


def _end_round_after_confirmation(
    state: State, population: Population, plan: Plan, result: Round, selection: MemberReplacement | None
) -> list[Command]:
    """Let an A/B test confirm a replacement, because the matches of a round are too short to compare their nodes."""
    spec = plan.spec
    if selection is None or not result.weakest or _list_failed_members(state, population):
        return [EndRound(population.spec.population, result)]
    check_id = generated_ids.build_population_check_id(population.spec.population, result.number)
    name = generated_ids.skip_taken_id(check_id, state.plans, state.gauntlets)
    test, stage = state.plans.get(name), state.configs()[spec.config].gate.stage
    if test is None and len(find_nodes_for_second_opinion(state, stage, spec.config)) > 1:
        players = selection.strongest, selection.weakest
        start = StartPlan2(name, spec.config, Format.SEQUENTIAL, players, MAX_CHECK_GAMES, sprt=CHECK_SPRT)
        return [AttributedCommand(get_test_origin(plan), replace(start, priority=spec.priority, note=spec.note))]
    if test is not None and test.status is PlanStatus.RUNNING:
        return []
    is_confirmed = test is None or test.winner == selection.strongest
    return [EndRound(population.spec.population, result if is_confirmed else Round(result.number, result.elo))]


def _rate_members_and_choose_replacement(
    state: State, population: Population, number: int, plan: Plan
) -> tuple[Round, MemberReplacement | None]:
    """Rate the members from the matches of a round, and decide which member to replace."""
    # Use only this round's matches, because the games that promoted a model overestimate its strength.
    results = get_plan_results(state, plan.spec.plan)
    # All games of a completed plan may have been voided since.
    if plan.status is not PlanStatus.COMPLETED or not results:
        return Round(number), None
    table = ConfigResults("", tuple(results.values()), {}, counts_all_pairs=True)
    ratings = {rating.participant: _RatedMember(rating.elo, rating.stderr) for rating in compute_rankings(table)}
    mean_elo = sum(rating.elo for rating in ratings.values()) / len(ratings)
    trainers = []
    inheritors = []
    for member in list_member_branches(state, population):
        if member.status in EXCLUDED_STATUSES:
            continue
        player = _find_player_representing_member(state, member, ratings)
        if not player:
            continue
        if _was_champion_trained_by_member(state, member, participant_model_digest(player)):
            trainers.append((member, player))
        else:
            inheritors.append((member, player))
    # If members share a champion, prefer the member that trained it, because its settings produced that model.
    member_players = trainers + inheritors
    elo = {}
    for member, player in member_players:
        rating = ratings[player]
        elo[member.branch] = round(rating.elo - mean_elo), round(rating.stderr)

    failed = _list_failed_members(state, population)
    selection = choose_member_replacement(ratings, always=bool(failed))
    # Unplayed matches may split the members into two groups that cannot be compared.
    has_unplayed_match = any(not forfeit.player for forfeit in plan.forfeits)
    if selection is None or has_unplayed_match:
        return Round(number, elo), None
    weak = failed or [member for member, player in member_players if player == selection.weakest]
    strong = [member for member, player in member_players if player == selection.strongest]
    return _build_round_result(state, population, number, elo, weak, strong), selection


def _was_champion_trained_by_member(state: State, member: Branch, champion: str) -> bool:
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
    weakest = min(weak, key=lambda member: max(member.since, member.seq))
    strongest = strong[0]
    changes = _mutate_overrides(state, population, strongest, Random(f"{population.spec.seed} {number}"))
    return Round(number, elo, weakest.branch, strongest.branch, changes)


def _find_player_representing_member(state: State, member: Branch, ratings: Mapping[str, object]) -> str:
    """Return the player that represented a member in a round. The member may have promoted a newer champion since."""
    players = {participant_model_digest(player): player for player in ratings}
    for digest in queries.champion_history(state, member.branch):
        if state.models[digest].seq > member.since and digest in players:
            return players[digest]
    return players.get(member.model, "")


def _mutate_overrides(state: State, population: Population, strongest: Branch, rng: Random) -> dict[str, str]:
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
    setting = parse_setting_range(path, text)
    decoded_value = msgspec.json.decode(value)
    if not isinstance(decoded_value, str):
        return mutate_setting_value(setting, value, rng)
    new_value = mutate_setting_value(setting, decoded_value, rng)
    return msgspec.json.encode(new_value).decode()
