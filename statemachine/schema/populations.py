"""The row type for population-based training."""

from __future__ import annotations

from msgspec import Struct

from statemachine.commands.populations import ROUNDS, Round, StartPopulation


class Population(Struct, frozen=True, gc=False):
    """A population's initial specification and its completed rounds. Each member's progress is in its `Branch` row."""

    spec: StartPopulation
    rounds: tuple[Round, ...] = ()

    @property
    def is_over(self) -> bool:
        """Whether the final round has been completed."""
        return bool(self.rounds) and self.rounds[-1].number == ROUNDS
