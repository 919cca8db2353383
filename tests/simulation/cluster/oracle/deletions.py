"""Asserts that a deleted config stays deleted, takes nothing else with it, and starts over from nothing.

The config's name may remain in reports of orphans and in rows of other configs. A restore may undo a deletion.
"""

from __future__ import annotations

from statemachine.cluster.tombstones import SEED_AUTHOR
from statemachine.commands import Command
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.deletions import DeleteResource
from statemachine.commands.models import KeepModel
from statemachine.commands.work import AddWork
from tests.simulation.cluster.findings import Rule
from tests.simulation.cluster.scenario import TRIAL_CONFIG
from tests.simulation.cluster.trials import RESOURCE
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World
from tests.support.deletions import list_rows_that_mention

#: The time in which the last rows of a deleted config must be gone.
MAX_PURGE_MS = 30 * MINUTE_MS


class DeletionOracle:
    def __init__(self, world: World) -> None:
        self._world = world
        #: When the config was deleted, or None if the user has created it again or its rows have been checked.
        self._deleted_at_ms: int | None = None
        #: The IDs of the items that can have checkpoints, of the current config and of its deleted predecessors.
        self._item_ids: set[str] = set()
        self._deleted_item_ids: set[str] = set()
        self._pinned_models: set[str] = set()
        #: The registered inputs of the items of other configs, by item.
        self._foreign_inputs: dict[str, list[str]] = {}
        world.cluster.observers.append(self._observe_command)

    def observe_restore(self) -> None:
        """Continue from the pins of the backup, and forget the deletions that the backup may lack."""
        self._deleted_at_ms = None
        self._item_ids.clear()
        self._deleted_item_ids.clear()
        self._pinned_models = {digest for digest, model in self._world.state.models.items() if model.kept}

    def check_step(self) -> None:
        if self._deleted_at_ms is not None and self._world.now_ms - self._deleted_at_ms >= MAX_PURGE_MS:
            self._check_rows_are_gone()

    def _observe_command(self, command: Command) -> None:
        match command:
            case DeleteResource(resource=resource) if resource == RESOURCE:
                self._observe_deletion()
            case ChangeSetting(name=name, by=author) if name == RESOURCE and self._deleted_at_ms is not None:
                if author == SEED_AUTHOR:
                    self._report("seeding brought the config back")
                self._check_rows_are_gone(f"settings {RESOURCE}")
            case AddWork(work=name, config=config) if config == TRIAL_CONFIG:
                if self._deleted_at_ms is not None or name in self._deleted_item_ids:
                    self._report(f"{name} was queued for a deleted config, or has the ID of one of its items")
                if command.work_type in ("initial", "training"):
                    self._item_ids.add(name)
            case AddWork(work=name, config="", inputs=inputs):
                artifacts = self._world.state.artifacts
                self._foreign_inputs[name] = [file.digest for file in inputs if file.digest in artifacts]
            case KeepModel(model=digest, keep=True):
                self._pinned_models.add(digest)
            case KeepModel(model=digest):
                self._pinned_models.discard(digest)

    def _observe_deletion(self) -> None:
        state = self._world.state
        self._deleted_at_ms = self._world.now_ms
        self._deleted_item_ids |= self._item_ids
        for digest in sorted(self._pinned_models - state.models.keys()):
            self._report(f"the pinned model {digest[:12]} was deleted")
        for name, digests in self._foreign_inputs.items():
            is_open = name in state.work and not state.work[name].finished_at_ms
            if is_open and not all(digest in state.artifacts for digest in digests):
                self._report(f"an input of {name} was deleted")

    def _check_rows_are_gone(self, *expected_rows: str) -> None:
        self._deleted_at_ms = None
        rows = list_rows_that_mention(self._world.state, TRIAL_CONFIG)
        if remaining := [row for row in rows if row not in expected_rows and not self._has_other_owner(row)]:
            self._report(f"rows of the deleted config remain: {remaining[:3]}")

    def _has_other_owner(self, row: str) -> bool:
        """Return whether a row belongs to something else, and only names the config in a report or a parameter."""
        state = self._world.state
        table, key = row.split(" ", 1)
        if table == "jobs":
            return not state.jobs[key].config.startswith(TRIAL_CONFIG)
        if table == "work":
            return not state.work[key].spec.config.startswith(TRIAL_CONFIG)
        if table == "derivations":
            return key in state.models and not state.models[key].config.startswith(TRIAL_CONFIG)
        return table in ("cluster", "peers")

    def _report(self, description: str) -> None:
        self._world.findings.report(Rule.DELETION, description)
