"""The training window: the games that a config trains on, and the inputs of a work item that reads them."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from heapq import merge
from itertools import dropwhile

from msgspec.structs import replace

from statemachine.accounting import usage
from statemachine.accounting.omitted_games import is_omitted, list_omissions
from statemachine.indexes.artifacts import GamesEntry
from statemachine.schema.artifacts import Artifact
from statemachine.schema.branches import Branch, BranchStatus
from statemachine.schema.figures import Totals
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.types import Input
from statemachine.work.availability import lacks_reliable_copy


def build_numbered_game_file_inputs(artifacts: Mapping[str, Artifact], digests: Sequence[str]) -> tuple[Input, ...]:
    """Name the files of a window `games-0000.EXT` and so on, so that their names sort in the given order."""
    width = max(4, len(str(len(digests) - 1)))
    inputs = []
    for number, digest in enumerate(digests):
        artifact = artifacts.get(digest)
        extension = _file_extension(artifact.name if artifact is not None else "")
        inputs.append(Input(f"games-{number:0{width}d}.{extension}", digest))
    return tuple(inputs)


def _file_extension(path: str) -> str:
    """Return a file's extension. Default: `npz`, which the built-in workloads use."""
    stem, _, extension = path.rpartition("/")[2].rpartition(".")
    return extension if stem and extension else "npz"


def all_item_inputs(artifacts: Mapping[str, Artifact], work: Work) -> tuple[Input, ...]:
    """Return all inputs of a work item: the files of its training window, followed by its explicit inputs."""
    if not work.window:
        return work.spec.inputs
    return (*build_numbered_game_file_inputs(artifacts, work.window), *work.spec.inputs)


def select_training_window(
    state: State, config: str, games: int, *, only_available: bool = False, max_games: int = 0
) -> list[Artifact]:
    """Return the newest self-play files of a config that together contain at least `games` games, oldest first.

    If `only_available` is true, include only files that a reliable node can serve. If `max_games` is set, the
    files never have more games than that, even if they then have fewer than `games`.
    """
    files: list[Artifact] = []
    total = 0
    # Cache availability by holder set, because thousands of files share a few sets of holders.
    usable_by_holders: dict[str, bool] = {}
    omissions = list_omissions(state, config)
    for _, digest, _, count, _, holders in trainable_game_files(state, config):
        if holders not in usable_by_holders:
            usable_by_holders[holders] = not (only_available and lacks_reliable_copy(state, digest))
        if not usable_by_holders[holders] or is_unfit_for_training(state, digest):
            continue
        if 0 < max_games < count or (omissions and is_omitted(omissions, state.artifacts[digest])):
            continue
        if 0 < max_games < total + count:
            break
        files.append(state.artifacts[digest])
        total += count
        if total >= games:
            break
    return files[::-1]


def has_collapsed(state: State, model: str) -> bool:
    lineage = state.derivations.get(model)
    return lineage is not None and bool(lineage.collapsed)


def is_unfit_for_training(state: State, digest: str) -> bool:
    """Return whether a games file was played on an excluded node, or by a model whose training had collapsed."""
    file = state.artifacts[digest]
    return file.is_excluded or has_collapsed(state, file.parent)


def trainable_game_files(state: State, config: str) -> Iterator[GamesEntry]:
    """Return the self-play files that a config trains on, newest first, including those of branches that it took over.

    A branch also uses its parent's files from before the branch started, and its group's files if the group shares
    games. A growth attempt has no games of its own, and uses all of its parent's files.
    """
    config = state.index.growth_parents.get(config, config)
    branch, family = state.branches.get(config), state.index.branches
    if branch is None:
        source_branches = [row.branch for row in family.get(config, {}).values() if row.taken_over is not None]
    else:
        source_branches = [row.branch for row in _list_branches_sharing_games(state, branch)]
    files = (reversed(state.index.games.get(key, ())) for key in (config, *source_branches))
    if branch is None:
        return merge(*files, reverse=True)
    inherited = dropwhile(lambda file: file[0] > branch.seq, trainable_game_files(state, branch.spec.parent))
    return merge(*files, inherited, reverse=True)


def _list_branches_sharing_games(state: State, branch: Branch) -> list[Branch]:
    """Return the other branches whose games this branch trains on."""
    if not branch.spec.shares_games:
        return []
    siblings = state.index.branches[branch.spec.parent].values()
    return [row for row in siblings if row.spec.group == branch.spec.group and row is not branch]


def totals_with_shared_games(state: State, config: str) -> Totals | None:
    """Return a config's totals, including the games of other branches that it also trains on.

    New games trigger training jobs. If training uses more machine time than self-play, the new games are divided among
    the members of a population. Otherwise each member would train on every member's games, leaving little time for
    self-play.
    """
    totals, branch = state.totals.get(config), state.branches.get(config)
    if totals is None or branch is None:
        return totals
    sharing_branches = _list_branches_sharing_games(state, branch)
    games = totals.games + sum(state.totals[row.branch].games for row in sharing_branches)
    new_games = games - totals.games_at_training
    if usage.is_training_usage_above_selfplay(state, (config, *(row.branch for row in sharing_branches))):
        new_games //= 1 + sum(row.status is BranchStatus.RUNNING for row in sharing_branches)
    positions = totals.positions + sum(state.totals[row.branch].positions for row in sharing_branches)
    return replace(totals, games=games, positions=positions, games_at_training=games - new_games)
