"""The history of a population: who was how strong with which settings, and who went on from whom."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from ringrift_cluster.controllers.experiments.branches import HOUR_MS
from ringrift_cluster.protocol.branches import PopulationRound, PopulationView, RatedMember
from statemachine.commands.populations import ROUNDS
from statemachine.schema.populations import Population


def history(row: Population) -> PopulationView:
    """All rounds, oldest first. A member has the settings of its start until it goes on from another one."""
    vary = row.spec.vary
    settings = {one.branch: varying(vary, one.changes) for one in row.spec.members}
    rounds, hours = [], row.spec.machine_ms / HOUR_MS
    for one in row.rounds:
        ranked = sorted(one.elo.items(), key=lambda rated: -rated[1][0])
        members = [RatedMember(name, elo, stderr, settings[name]) for name, (elo, stderr) in ranked]
        if one.weakest:
            settings[one.weakest] = varying(vary, one.changes)
        rounds.append(
            PopulationRound(
                gpu_hours=hours * one.number / ROUNDS,
                members=members,
                weakest=one.weakest,
                strongest=one.strongest,
                settings=settings.get(one.weakest, {}),
            )
        )
    strongest = next((one.members[0].branch for one in reversed(rounds) if one.members), "")
    return PopulationView(vary, hours, strongest, rounds)


def varying(vary: Mapping[str, str], changes: Mapping[str, str]) -> dict[str, str]:
    """The values of the fields that vary, as people write them."""
    values = {path: msgspec.json.decode(changes[path]) for path in vary}
    return {path: value if isinstance(value, str) else changes[path] for path, value in values.items()}


def what_next(row: Population, *, running: bool, taken_over: bool) -> str:
    """What comes next for a population, or what a person can do with it."""
    if running:
        last = row.rounds[-1].number if row.rounds else 0
        hours = row.spec.machine_ms / HOUR_MS
        return f"Its next matches are after {hours * (last + 1) / ROUNDS:.3g} of {hours:g} GPU hours."
    if not row.is_over:
        return "Its last matches say who is strongest."
    strongest = history(row).strongest
    if not strongest:
        return "No member has made a champion of its own, or their matches were not played."
    if taken_over:
        return ""
    member = strongest.removeprefix(f"{row.spec.parent}.")
    command = f"ringrift-node branch take-over {row.spec.parent} {member} --reason TEXT"
    return f"`{command}` has {row.spec.parent} go on with the strongest."
