"""The training window: the games that a config learns from, and the inputs of a work item that reads them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from heapq import merge
from itertools import dropwhile

from msgspec.structs import replace

from statemachine.accounting import usage
from statemachine.indexes.artifacts import GamesEntry
from statemachine.schema.artifacts import Artifact
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.schema.figures import Totals
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Input
from statemachine.work.availability import unserved


def games_inputs(artifacts: Mapping[str, Artifact], digests: Sequence[str]) -> tuple[Input, ...]:
    """Name the files of a window `games-0000.EXT` and so on, so that their names sort in the given order."""
    width = max(4, len(str(len(digests) - 1)))
    rows = [artifacts.get(digest) for digest in digests]
    return tuple(
        Input(f"games-{number:0{width}d}.{_extension(row.name if row is not None else '')}", digest)
        for number, (row, digest) in enumerate(zip(rows, digests, strict=True))
    )


def _extension(path: str) -> str:
    """Return the extension of a file, or that of the built-in programs' files if it has none."""
    stem, _, extension = path.rpartition("/")[2].rpartition(".")
    return extension if stem and extension else "npz"


def inputs_of(artifacts: Mapping[str, Artifact], work: Work) -> tuple[Input, ...]:
    """Return all inputs of an item: the files of its window, then those of its spec."""
    if not work.window:
        return work.spec.inputs
    return (*games_inputs(artifacts, work.window), *work.spec.inputs)


def window(state: State, config: str, games: int, *, there: bool = False) -> list[Artifact]:
    """The newest selfplay files for a config that together hold at least `games` games, oldest first.

    With `there`, only those that a reachable node can deliver.
    """
    chosen: list[Artifact] = []
    total = 0
    # Thousands of files share a few sets of holders.
    served: dict[str, bool] = {}
    for _, digest, _, count, _, holders in games_for(state, config):
        if holders not in served:
            served[holders] = not (there and unserved(state, digest))
        if not served[holders]:
            continue
        chosen.append(state.artifacts[digest])
        total += count
        if total >= games:
            break
    return chosen[::-1]


def games_for(state: State, config: str) -> Iterator[GamesEntry]:
    """The selfplay files that a config learns from, newest first: its own and those of branches that it took over.

    A branch has those of its parent until its start, and perhaps those of its whole group.
    """
    branch, family = state.branches.get(config), state.index.branches
    if branch is None:
        found = [row.branch for row in family.get(config, {}).values() if row.taken_over is not None]
    else:
        found = [row.branch for row in _sharing(state, branch)]
    files = (reversed(state.index.games.get(key, ())) for key in (config, *found))
    if branch is None:
        return merge(*files, reverse=True)
    before = dropwhile(lambda file: file[0] > branch.seq, games_for(state, branch.spec.parent))
    return merge(*files, before, reverse=True)


def _sharing(state: State, branch: Branch) -> list[Branch]:
    """The other branches from whose games one learns."""
    group = state.index.branches[branch.spec.parent].values() if branch.spec.shares_games else ()
    return [row for row in group if row.spec.group == branch.spec.group and row is not branch]


def learnt_from(state: State, config: str) -> Totals | None:
    """The totals of a config, with the games of other branches from which it learns too.

    New games call for trainings. Where these take more machines than selfplay does, the members of a population share
    the new games: if each trained for those of all, hardly any would be played.
    """
    totals, branch = state.totals.get(config), state.branches.get(config)
    if totals is None or branch is None:
        return totals
    others = _sharing(state, branch)
    games = totals.games + sum(state.totals[row.branch].games for row in others)
    new = games - totals.games_at_training
    if usage.mostly_trains(state, (config, *(row.branch for row in others))):
        new //= 1 + sum(row.status is BranchStatus.RUNNING for row in others)
    return replace(totals, games=games, games_at_training=games - new)
