"""Populations: after each part of their machine time the champions of the members meet, and the weakest goes on from
the strongest with settings varied around its own. One whose programs fail is the weakest.

The matches are a round robin, which is called after its round. So a new leader finds it, and goes on where the last one
was. All that is left to chance follows from the seed of the population and the number of the round.
"""

from __future__ import annotations

from collections.abc import Mapping
from random import Random
from typing import NamedTuple

import msgspec

from ringrift_cluster.controllers.evaluation.pairings import group_games, participant
from ringrift_cluster.controllers.experiments.branches import HOUR_MS
from ringrift_cluster.controllers.experiments.population_rules import games_of_round, replacement, varied_setting, vary
from ringrift_cluster.controllers.work_items import is_available
from statemachine import queries
from statemachine.accounting import spending
from statemachine.commands import Command
from statemachine.commands.branches import EndBranch
from statemachine.commands.plans import StartPlan
from statemachine.commands.populations import ROUNDS, EndRound, Round
from statemachine.evaluation.elo import rankings
from statemachine.evaluation.progress import results_of
from statemachine.models.registry import model_of
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.schema.plans import Plan, PlanStatus
from statemachine.schema.populations import Population
from statemachine.settings import branches as branch_settings
from statemachine.state import State
from statemachine.tallies import ConfigResults
from statemachine.types import Format

#: variations that are drawn before the settings of the strongest stay as they are, since the config takes none of them
DRAWS = 8
#: the highest priority that an item can have
MOST_URGENT = 1_000
#: how a member ends that has no part in a round
GONE = frozenset({BranchStatus.CANCELLED, BranchStatus.FAILED})


def run_populations(state: State) -> list[Command]:
    """Begin the round that is due in each population, or end the one whose matches are over."""
    return [command for row in state.populations.values() for command in _go_on(state, row)]


def members_of(state: State, row: Population) -> list[Branch]:
    return [state.branches[spec.branch] for spec in row.spec.members]


def _go_on(state: State, row: Population) -> list[Command]:
    members = members_of(state, row)
    running = [one for one in members if one.status is BranchStatus.RUNNING]
    last = row.rounds[-1].number if row.rounds else 0
    # Once all have ended, a last round says who is strongest.
    due = ROUNDS * spent_ms(state, members) // row.spec.machine_ms if running else ROUNDS
    if running and due >= ROUNDS:
        reason = f"its population has used its {row.spec.machine_ms / HOUR_MS:g} hours of machine time"
        return [EndBranch(one.branch, str(BranchStatus.COMPLETED), reason) for one in running]
    plans = (state.plans.get(row.plan(number)) for number in range(last + 1, due + 1))
    plan = next(((number, one) for number, one in enumerate(plans, last + 1) if one is not None), None)
    if plan is not None:
        number, matches = plan
        over = matches.status is not PlanStatus.RUNNING
        return [EndRound(row.spec.population, _read(state, row, number, matches))] if over else []
    if due <= last:
        return []
    return [_begin(state, row, due, running or [one for one in members if one.status is BranchStatus.COMPLETED])]


def _failed(state: State, row: Population) -> list[Branch]:
    """Members whose programs failed, as they may with the settings that they had."""
    return [one for one in members_of(state, row) if one.status is BranchStatus.FAILED]


def spent_ms(state: State, members: list[Branch]) -> int:
    """The machine time that the members have used together."""
    spent = spending.until_now(state, [one.branch for one in members])
    return sum(spent[one.branch].machine_ms - one.start.machine_ms for one in members)


def _begin(state: State, row: Population, number: int, members: list[Branch]) -> Command:
    """Start the matches of a round; end it at once where all have the same champion."""
    parent = row.spec.parent
    config = state.configs()[parent]
    champions = {one.branch: queries.champion(state, one.branch) for one in members}
    there = [one for one in members if is_available(state, champions[one.branch])]
    players = tuple(participant(one, config) for one in dict.fromkeys(champions[one.branch] for one in there))
    if len(players) < 2:
        made = [one for one in there if _made(state, one, champions[one.branch])]
        return EndRound(row.spec.population, _round(state, row, number, {}, _failed(state, row), made))
    size = group_games(config)
    games = max(games_of_round(len(players)) // (len(players) - 1) // size, 1) * size
    # Tests of candidates never end, and a member that waits learns in vain.
    priority = min(config.gate.stage.priority + 1, MOST_URGENT)
    note = "who goes on from whom"
    return StartPlan(row.plan(number), parent, Format.ROUND_ROBIN, players, games, priority=priority, note=note)


class _Rated(NamedTuple):
    elo: float
    stderr: float


def _read(state: State, row: Population, number: int, plan: Plan) -> Round:
    """What the matches of a round say, and what follows from it."""
    if plan.status is not PlanStatus.COMPLETED:
        return Round(number)
    # Only the matches of this round: what promoted a model flatters it.
    table = ConfigResults("", tuple(results_of(state, plan.spec.plan).values()), {})
    rated = {one.participant: _Rated(one.elo, one.stderr) for one in rankings(table)}
    mean = sum(one.elo for one in rated.values()) / len(rated)
    members = [one for one in members_of(state, row) if one.status not in GONE]
    known = [(one, player) for one in members if (player := _player(state, one, rated))]
    # Of several with one champion, who made it comes first: its settings are those that did.
    known.sort(key=lambda one: not _made(state, one[0], model_of(one[1])))
    elo = {one.branch: (round(rated[player].elo - mean), round(rated[player].stderr)) for one, player in known}
    failed = _failed(state, row)
    found = replacement(rated, always=bool(failed))
    # Matches that nobody played may leave two halves that cannot be compared.
    if found is None or any(not one.player for one in plan.forfeits):
        return Round(number, elo)
    weak = failed or [one for one, player in known if player == found.weakest]
    return _round(state, row, number, elo, weak, [one for one, player in known if player == found.strongest])


def _made(state: State, member: Branch, champion: str) -> bool:
    """Whether a champion is of this member, and not one that it went on from."""
    return state.models[champion].config == member.branch


def _round(
    state: State,
    row: Population,
    number: int,
    elo: dict[str, tuple[int, int]],
    weak: list[Branch],
    strong: list[Branch],
) -> Round:
    """A round after which one of the weak goes on from the first of the strong that runs, if there are both."""
    weak = [one for one in weak if one.status in (BranchStatus.RUNNING, BranchStatus.FAILED)]
    strong = [one for one in strong if one.status is BranchStatus.RUNNING]
    if not weak or not strong or number == ROUNDS:
        return Round(number, elo)
    # Who has learnt the longest without a better champion goes on from another one.
    weakest, strongest = min(weak, key=lambda one: max(one.since, one.seq)), strong[0]
    changes = _varied(state, row, strongest, Random(f"{row.spec.seed} {number}"))
    return Round(number, elo, weakest.branch, strongest.branch, changes)


def _player(state: State, member: Branch, rated: Mapping[str, object]) -> str:
    """As whom a member took part in a round: its last champion that did. It may have a new one since."""
    own = (one for one in queries.champions(state, member.branch) if state.models[one].seq > member.since)
    players = {model_of(player): player for player in rated}
    return next((players[one] for one in (*own, member.model) if one in players), "")


def _varied(state: State, row: Population, strongest: Branch, rng: Random) -> dict[str, str]:
    """The changes of a branch with those that vary a step from where they are."""
    parent = row.spec.parent
    config = state.settings[f"config/{parent}"].value
    for _ in range(DRAWS):
        changes = dict(strongest.spec.changes)
        for path, text in row.spec.vary.items():
            changes[path] = _stepped(path, text, changes[path], rng)
        try:
            branch_settings.settings_of(parent, config, changes)
        except ValueError:
            continue
        return changes
    return strongest.spec.changes


def _stepped(path: str, text: str, value: str, rng: Random) -> str:
    """Another value of a field, as JSON like the one before. A parameter is text there."""
    old = msgspec.json.decode(value)
    is_text = isinstance(old, str)
    new = vary(varied_setting(path, text), old if is_text else value, rng)
    return msgspec.json.encode(new).decode() if is_text else new
