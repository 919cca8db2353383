"""Work items as the policies make them, and whether their inputs can still be had."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from itertools import chain

from msgspec import structs

from executors.jobs.templates import seed_of
from statemachine.commands.work import AddWork, AddWork2
from statemachine.schema.artifacts import HEURISTIC
from statemachine.schema.work import OPEN_WORK, Work, WorkStatus
from statemachine.settings.game_configs import ParamsByGames, Stage
from statemachine.state import State
from statemachine.types import Input, Take
from statemachine.work import availability

#: an item that failed for good is made again after this time, under the next number
RETRY_AFTER_MS = 600_000

#: a file is lost when all its holders have been silent for so long; a restarted node is back by then
GIVE_UP_AFTER_MS = 1_800_000
STRANDED = "no node has one of its input files any more"


def is_lost(state: State, digest: str) -> bool:
    """Whether a file has no holder, or only nodes that have been silent for a long time.

    A file in an object store is never lost, nor one that a worker outside the cluster has.
    """
    row = state.artifacts.get(digest)
    if row is None:
        return False
    holders = [state.peers.get(holder) for holder in row.holders]
    since = state.now_ms - GIVE_UP_AFTER_MS
    return all(p is not None and p.status not in availability.REACHABLE and p.heard_at_ms <= since for p in holders)


def is_available(state: State, digest: str) -> bool:
    """Whether a model's file is known and not lost."""
    return digest in state.artifacts and not is_lost(state, digest)


def stranded(state: State, row: Work) -> bool:
    """Whether a pending item waits for a file that is lost."""
    return row.status is WorkStatus.PENDING and _any_lost(state, row.reads)


def _any_lost(state: State, digests: Iterable[str]) -> bool:
    """Check one file for each set of holders, because a training window has thousands of files on a few nodes."""
    by_holders = {row.holders: row.digest for row in map(state.artifacts.get, digests) if row is not None}
    return any(is_lost(state, digest) for digest in by_holders.values())


def models_read(state: State, key: str, wanted: Callable[[State, str], bool]) -> set[str]:
    """The models, and weights of the heuristic, that open items of a config read and that are wanted.

    There are few, however many items wait.
    """
    shelf = chain(state.index.models.get(key, ()), state.index.artifacts.get((HEURISTIC, key), ()))
    return {digest for _, digest in shelf if digest in state.index.readers and wanted(state, digest)}


def waited_for(state: State, row: Work) -> list[Work]:
    """The items that one depends on, and those that these depend on."""
    makers = [maker for name in row.spec.depends_on if (maker := state.work.get(name)) is not None]
    return [*makers, *(one for maker in makers for one in waited_for(state, maker))]


def failed_before(state: State, row: Work) -> str:
    """Which item that a pending one waits for has ended without a result, and why; empty when none has."""
    for name in row.spec.depends_on if row.status is WorkStatus.PENDING else ():
        maker = state.work.get(name)
        if maker is None or maker.status not in OPEN_WORK | {WorkStatus.COMPLETED}:
            return f"{name} is {maker.status}: {maker.reason}" if maker else f"{name} is not known any more"
    return ""


def numbered(state: State, stem: str, more: int = 1, end: str = "") -> tuple[list[Work], list[str]]:
    """The items called `stem` with the numbers 0, 1, 2 and so on, then `end`, and the names of so many more."""
    rows: list[Work] = []
    while (row := state.work.get(f"{stem}-{len(rows)}{end}")) is not None:
        rows.append(row)
    return rows, [f"{stem}-{number}{end}" for number in range(len(rows), len(rows) + more)]


def next_name(state: State, stem: str) -> str | None:
    """The name for another item: `stem` with the next free number.

    None while the last one is open, and for a while after it ended, so that there is time to repair what made it fail.
    An item that was cancelled because its input was lost is replaced at once: the next one reads available files.
    """
    rows, (name,) = numbered(state, stem)
    if rows and rows[-1].status is WorkStatus.CANCELLED and rows[-1].reason == STRANDED:
        return name
    if rows and (rows[-1].status in OPEN_WORK or state.now_ms < again_at_ms(state, rows[-1])):
        return None
    return name


def again_at_ms(state: State, row: Work) -> int:
    """When another item may follow one that ended; 0 where that says nothing, since its branch was started again."""
    branch = state.branches.get(row.spec.config)
    since = branch.started_at_ms if branch is not None else 0
    return row.finished_at_ms + RETRY_AFTER_MS if row.finished_at_ms > since else 0


def params_at(schedule: ParamsByGames, games: int) -> dict[str, str]:
    """The parameters that hold when so many games were played: of each, the last that was given until then."""
    found: dict[str, str] = {}
    for begin in sorted(schedule):
        if begin <= games:
            found |= schedule[begin]
    return found


def work_item(
    name: str,
    work_type: str,
    config: str,
    stage: Stage,
    *,
    params: dict[str, str] | None = None,
    inputs: tuple[Input, ...] = (),
    unique: str = "",
    gauntlet: str = "",
    data_of: str = "",
) -> AddWork:
    """An item of a stage; `params` take precedence over those of the stage.

    With `data_of` it waits for that item, and has the first file that it makes as its input `data`.
    """
    item = AddWork(
        work=name,
        work_type=work_type,
        config=config,
        priority=stage.priority,
        template=stage.template,
        params={**stage.params, "seed": str(seed_of(name)), **(params or {})},
        inputs=inputs,
        needs=stage.needs,
        max_attempts=stage.max_attempts,
        timeout_ms=stage.timeout_ms,
        unique=unique,
        gauntlet=gauntlet,
    )
    return taking(item, Take("data", data_of)) if data_of else item


def taking(command: AddWork, *takes: Take) -> AddWork2:
    """The item with more files that other items make, for which it waits."""
    own = command.takes if isinstance(command, AddWork2) else ()
    depends_on = tuple(dict.fromkeys((*command.depends_on, *(take.work for take in takes))))
    return AddWork2(**{**structs.asdict(command), "depends_on": depends_on, "takes": (*own, *takes)})
