"""Asserts that the stored periods as champion equal the changes of champion that the oracle has seen."""

from __future__ import annotations

from collections import defaultdict
from itertools import takewhile
from typing import NamedTuple

from statemachine.champions.periods import list_champion_periods
from statemachine.commands import Command
from statemachine.commands.branches import StartBranches, TakeBackBranch, TakeOverBranch
from statemachine.commands.deletions import DeleteResource
from statemachine.commands.growth import SwitchNetwork
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.models import PromoteModel, RollbackModel
from statemachine.commands.orphans import RegisterOrphan
from statemachine.commands.populations import EndRound, StartPopulation
from statemachine.schema.champions import ROLLBACK_CAUSES
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.world import World

#: The commands that can change a champion without naming the new one.
INDIRECT_COMMANDS = (
    StartBranches,
    StartPopulation,
    TakeOverBranch,
    TakeBackBranch,
    SwitchNetwork,
    EndRound,
    RegisterOrphan,
    CompleteJob,
)
#: Stands for the model in the change that deletes a config's history.
DELETED = "deleted"


class SeenChange(NamedTuple):
    model: str
    at_ms: int
    is_rollback: bool


class ChampionOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: Each config's changes of champion, with the index of the log entry that made them.
        self._changes: dict[str, list[tuple[int, SeenChange]]] = defaultdict(list)
        world.cluster.observers.append(self._observe_command)

    def _observe_command(self, command: Command) -> None:
        if isinstance(command, PromoteModel | RollbackModel):
            self._observe_champion(command.config, command.model, isinstance(command, RollbackModel))
        elif isinstance(command, DeleteResource) and command.resource.startswith("config/"):
            self._observe_champion(command.resource.removeprefix("config/"), DELETED, is_rollback=False)
        elif isinstance(command, INDIRECT_COMMANDS):
            champions = self._world.state.index.champions
            for config in {*champions, *self._changes}:
                self._observe_champion(config, champions.get(config, ""), isinstance(command, TakeBackBranch))

    def _observe_champion(self, config: str, model: str, is_rollback: bool) -> None:
        changes = self._changes[config]
        previous_model = changes[-1][1].model.removeprefix(DELETED) if changes else ""
        if model != previous_model:
            change = SeenChange(model, self._world.state.now_ms, is_rollback)
            changes.append((self._world.cluster.machine.index, change))

    def observe_restore(self) -> None:
        """Forget the changes that the backup does not contain. The latest entry is the first of the new cluster."""
        first_new_index = self._world.cluster.machine.index
        for changes in self._changes.values():
            changes[:] = [(index, change) for index, change in changes if index < first_new_index]

    def check_periods(self) -> None:
        state = self._world.state
        for config, periods in list_champion_periods(state, sorted({*state.index.champions, *self._changes})).items():
            stored = [SeenChange(row.model, row.started_at_ms, row.cause in ROLLBACK_CAUSES) for row in periods]
            newest_first = (change for _, change in reversed(self._changes[config]))
            seen = [*takewhile(lambda change: change.model != DELETED, newest_first)][::-1]
            if stored != seen:
                self._world.findings.report(Rule.HISTORY, f"{config} stores {stored[-3:]}, but had {seen[-3:]}")
