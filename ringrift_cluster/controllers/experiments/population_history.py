"""The history of a population-based training run: the members' ratings, settings and replacements."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from executors.text.plurals import format_amount
from ringrift_cluster.controllers.experiments.branches import HOUR_MS
from ringrift_cluster.protocol.branches import PopulationRound, PopulationView, RatedMember
from statemachine.commands.populations import ROUNDS
from statemachine.schema.populations import Population


def build_round_history(population: Population) -> PopulationView:
    """Return all rounds, oldest first. A member keeps its initial settings until it is replaced."""
    vary = population.spec.vary
    settings = {entry.branch: format_varied_settings(vary, entry.changes) for entry in population.spec.members}
    hours = population.spec.machine_ms / HOUR_MS
    rounds = []
    strongest = ""
    for entry in population.rounds:
        ranked = sorted(entry.elo.items(), key=lambda rated: -rated[1][0])
        members = [RatedMember(name, elo, stderr, settings[name]) for name, (elo, stderr) in ranked]
        if members:
            strongest = members[0].branch
        if entry.weakest:
            settings[entry.weakest] = format_varied_settings(vary, entry.changes)
        rounds.append(
            PopulationRound(
                gpu_hours=hours * entry.number / ROUNDS,
                members=members,
                weakest=entry.weakest,
                strongest=entry.strongest,
                settings=settings.get(entry.weakest, {}),
            )
        )
    return PopulationView(vary, hours, strongest, rounds)


def format_varied_settings(vary: Mapping[str, str], changes: Mapping[str, str]) -> dict[str, str]:
    """Return the values of the varied settings in human-readable form."""
    values = {}
    for path in vary:
        value = msgspec.json.decode(changes[path])
        values[path] = value if isinstance(value, str) else changes[path]
    return values


def describe_next_step(population: Population, *, running: bool, taken_over: bool) -> str:
    """Describe the next step of a population-based training run, or the action that the user can take."""
    if running:
        last_round = population.rounds[-1].number if population.rounds else 0
        hours = population.spec.machine_ms / HOUR_MS
        next_round_hours = hours * (last_round + 1) / ROUNDS
        budget = format_amount(hours, "machine hour")
        return f"The next round of matches starts after {next_round_hours:.3g} of {budget}."
    if not population.is_over:
        return "The final round of matches will determine the strongest member."
    strongest = build_round_history(population).strongest
    if not strongest:
        return "No member has promoted a champion of its own, or the matches between members were not played."
    if taken_over:
        return ""
    member = strongest.removeprefix(f"{population.spec.parent}.")
    command = f"ringrift-node branch promote {population.spec.parent} {member} --reason TEXT"
    return f"Run `{command}` to continue {population.spec.parent} from the strongest member."
