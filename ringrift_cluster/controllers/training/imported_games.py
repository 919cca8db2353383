"""Feeds the games that were imported for the built-in trainer to training, and then lets self-play replace them.

Training takes a large import in generations of the usual size, as if self-play had delivered the games in that order.
Its memory therefore does not depend on the size of the import, and the first model comes early.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import dropwhile

from msgspec.structs import replace

from statemachine import queries
from statemachine.accounting.omitted_games import is_omitted, list_omissions
from statemachine.accounting.program_limits import WINDOW_GAMES, apply_size_limit, find_size_limit
from statemachine.models.baseline_checks import list_validation_items_and_next_name
from statemachine.schema.artifacts import Artifact
from statemachine.schema.figures import Totals
from statemachine.schema.program_limits import OmittedGames
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.work.availability import lacks_reliable_copy
from statemachine.work.window import is_unfit_for_training, trainable_game_files
from statemachine.work.window_size import count_games_of_largest_generation, count_window_games

#: The most game files that a training item lists as inputs. `AddWork` allows 1,024 inputs.
MAX_FILES = 1_000
#: One imported game leaves the window for this many games of self-play.
SELFPLAY_GAMES_PER_IMPORTED_GAME = 3
#: The longest time for which the next generation of an import lets a model's baseline check go first.
MAX_CHECK_WAIT_MS = 10_000


@dataclass(frozen=True, slots=True)
class ImportGeneration:
    """A training job's share of the imported games."""

    #: The window, oldest first.
    files: list[Artifact]
    #: The config's totals without the games that the job leaves for later jobs.
    totals: Totals


def is_starting_from_imports(state: State, key: str, totals: Totals) -> bool:
    """Return whether a config that has not trained or not played yet has imported games to train on, however few."""
    if totals.training_jobs and totals.selfplay_jobs:
        return False
    queue = state.index.queued_imports.get((key, True), ())
    return any(not lacks_reliable_copy(state, digest) for _, digest in queue)


def waits_for_baseline_check(state: State, key: str, config: GameConfig) -> bool:
    """Return whether the next generation of an import lets the check of the newest model start first.

    On a single slot, training jobs would otherwise follow each other, and no model would be tested before the end.
    """
    candidates = queries.candidate_digests(state, key)
    if (key, True) not in state.index.queued_imports or not candidates or not config.gate.baselines:
        return False
    if state.now_ms - state.models[candidates[-1]].created_at_ms >= MAX_CHECK_WAIT_MS:
        return False
    checks, _ = list_validation_items_and_next_name(state, key, candidates[-1])
    return not any(check.grants for check in checks)


def plan_import_generation(state: State, key: str, config: GameConfig, totals: Totals) -> ImportGeneration | None:
    """Return the next files of the queue with the games before them, or None if no queued file is available."""
    queued_files: list[Artifact] = []
    games, max_games = 0, apply_size_limit(state, key, WINDOW_GAMES, count_games_of_largest_generation(config))
    last_seq = state.cluster.seq
    for _, digest in state.index.queued_imports.get((key, True), ()):
        file = state.artifacts[digest]
        if lacks_reliable_copy(state, digest):
            continue
        # Half of the inputs remain for the games before the queued files.
        if queued_files and (games + file.counts["games"] > max_games or 2 * len(queued_files) >= MAX_FILES):
            last_seq = queued_files[-1].seq
            totals = replace(totals, games=min(totals.games_at_training + games, totals.games))
            break
        queued_files.append(file)
        games += file.counts["games"]
    if not queued_files:
        return None
    files, window_games = list(queued_files), count_window_games(state, key, config, totals)
    limit = find_size_limit(state, key, WINDOW_GAMES)
    omissions = list_omissions(state, key)
    for _, digest, _, count, _, _ in dropwhile(lambda entry: entry[0] > last_seq, trainable_game_files(state, key)):
        if games >= window_games or len(files) == MAX_FILES or (limit and games + count > limit.size):
            break
        if _is_usable(state, digest, omissions) and not state.artifacts[digest].awaits_training:
            files.append(state.artifacts[digest])
            games += count
    return ImportGeneration(sorted(files, key=lambda file: file.seq), totals)


def add_fading_imports(state: State, key: str, window: list[Artifact], window_games: int) -> list[Artifact]:
    """Return a window with the imported games that self-play has not replaced yet, oldest first.

    Without these games, the first generation of self-play would displace all imported games at once.
    """
    imports = state.index.queued_imports.get((key, False))
    if not imports or find_size_limit(state, key, WINDOW_GAMES):
        return window
    newest_seq, _ = next(reversed(imports))
    newer_games = _count_games_since(state, key, newest_seq, window_games * SELFPLAY_GAMES_PER_IMPORTED_GAME)
    remaining_games = window_games - newer_games / SELFPLAY_GAMES_PER_IMPORTED_GAME
    files = {file.digest: file for file in window}
    omissions = list_omissions(state, key)
    for _, digest in reversed(imports):
        if remaining_games <= 0 or len(files) >= MAX_FILES:
            break
        if _is_usable(state, digest, omissions):
            files[digest] = state.artifacts[digest]
            remaining_games -= files[digest].counts["games"]
    return sorted(files.values(), key=lambda file: file.seq)


def _count_games_since(state: State, key: str, since_seq: int, enough_games: int) -> int:
    games = 0
    for seq, digest, _, count, is_imported, _ in trainable_game_files(state, key):
        if games >= enough_games or (seq <= since_seq and not is_imported):
            return games
        games += count if seq > since_seq and not state.artifacts[digest].is_excluded else 0
    # Imports outlive played games. No older played file remains, so some of the newer ones may be gone too.
    totals = state.totals[key]
    return max(games, totals.games - (totals.imported_games or 0))


def _is_usable(state: State, digest: str, omissions: list[OmittedGames]) -> bool:
    if is_omitted(omissions, state.artifacts[digest]):
        return False
    return not lacks_reliable_copy(state, digest) and not is_unfit_for_training(state, digest)
