"""Reports the game files that the built-in trainer has omitted, because it could not read them."""

from __future__ import annotations

from collections.abc import Iterator

from executors.game_records.conversion import UNREADABLE_FILES_METRIC
from executors.text.plurals import format_count
from ringrift_cluster.controllers.work_items import (
    build_training_series,
    get_next_generation,
    list_numbered_items_and_next_names,
)
from ringrift_cluster.monitoring.alerts.kinds import MAX_EXPLAINED, AlertCondition, AlertKind
from statemachine.schema.artifacts import Artifact
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.work.window import all_item_inputs

#: The alert lasts until the file is removed or expires, but for at most this many generations after its last use.
MAX_CHECKED_GENERATIONS = 20

UNREADABLE_GAMES = AlertKind("unreadable_games", "The built-in trainer has omitted a game file that it cannot read.")


def find_unreadable_games(state: State) -> Iterator[AlertCondition]:
    # A branch reads the files of its parent.
    files = {file.digest: file for key in state.configs() for file in _iter_unreadable_files(state, key)}
    for key in dict.fromkeys(file.config for file in files.values()):
        own_files = [file for file in files.values() if file.config == key]
        names = ", ".join(f"{file.digest[:12]} ({file.name!r})" for file in own_files[:MAX_EXPLAINED])
        digests = " ".join(file.digest[:12] for file in own_files[:MAX_EXPLAINED])
        yield AlertCondition(
            UNREADABLE_GAMES.name,
            f"training has omitted {format_count(len(own_files), 'unreadable game file')} of {key}: {names}",
            f"the training job's log has the reason; run `ringrift-node games remove {key} {digests}`",
            subject=key,
            count=len(own_files),
            work_type="training",
        )


def _iter_unreadable_files(state: State, key: str) -> Iterator[Artifact]:
    for item in _iter_recent_training_items(state, key):
        names = item.metrics.get(UNREADABLE_FILES_METRIC, "").split()
        if not names:
            continue
        for file in all_item_inputs(state.artifacts, item):
            if file.name in names and file.digest in state.artifacts:
                yield state.artifacts[file.digest]


def _iter_recent_training_items(state: State, key: str) -> Iterator[Work]:
    next_generation = get_next_generation(state, key)
    for generation in range(max(next_generation - MAX_CHECKED_GENERATIONS, 1), next_generation + 1):
        items, _ = list_numbered_items_and_next_names(state, build_training_series(state, key, generation))
        yield from items
