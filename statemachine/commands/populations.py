"""Commands for population-based training (PBT): parallel branches whose weakest restarts from the strongest."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta

from statemachine.commands.base import BaseCommand
from statemachine.commands.branches import BranchSpec
from statemachine.feature_levels import POPULATION_TRAINING
from statemachine.types import Natural, Ref, Scope, Short, Text, Value

#: Number of evaluation rounds. A population is evaluated at equal intervals of its machine time budget.
ROUNDS = 20


class Round(Value, frozen=True):
    """The results of one round of matches between the members of a population, and the resulting decision."""

    #: The round number: how many of the `ROUNDS` equal parts of the machine time budget had been used.
    number: Annotated[int, Meta(ge=1, le=ROUNDS)]
    #: Each member's Elo relative to the mean, with its standard error. Empty if no games were played.
    elo: Annotated[dict[Short, tuple[int, int]], Meta(max_length=64)] = {}
    #: The member that was restarted, the member that it copied, and its new settings. Empty if none was restarted.
    weakest: Short = ""
    strongest: Short = ""
    changes: Annotated[dict[Short, Text], Meta(max_length=64)] = {}


class StartPopulation(BaseCommand, frozen=True, tag="population.start"):
    """Atomically start the branches of one group as a population."""

    required_level = POPULATION_TRAINING
    required_scope = Scope.ADMIN

    members: Annotated[tuple[BranchSpec, ...], Meta(min_length=2, max_length=16)]
    #: The path of each varied config field, mapped to its range as the user wrote it.
    vary: Annotated[dict[Short, Short], Meta(min_length=1, max_length=16)]
    #: The machine time budget of all members combined.
    machine_ms: Annotated[int, Meta(ge=1, le=2**62)]
    #: The seed for all random choices.
    seed: Natural

    @property
    def population(self) -> str:
        """The population's name, in the form PARENT.GROUP."""
        return f"{self.parent}.{self.group}"

    @property
    def parent(self) -> str:
        """The config that the members are forked from."""
        return self.members[0].parent

    @property
    def group(self) -> str:
        return self.members[0].group


class EndRound(BaseCommand, frozen=True, tag="population.end-round"):
    """Record the results of a round. If the round specifies a weakest member, restart it from the strongest."""

    required_level = POPULATION_TRAINING
    required_scope = Scope.ADMIN

    population: Ref
    round: Round
