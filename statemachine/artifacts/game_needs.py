"""The game files that retention must keep, because a config or one of its branches can still train on them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import cast

from statemachine.artifacts.durability import Durability
from statemachine.indexes.artifacts import GamesEntry
from statemachine.schema.figures import Totals
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig
from statemachine.state import State
from statemachine.work.availability import is_artifact_unavailable
from statemachine.work.window import is_unfit_for_training, totals_with_shared_games, trainable_game_files
from statemachine.work.window_size import count_games_to_retain


def collect_needed_games_by_role(state: State, game: str) -> dict[str, set[str]]:
    """Return the needed game files of a config and its experiment branches, which share their files."""
    branches = state.index.branches.get(game, {})
    cutoff_ms = state.now_ms - state.retention.work_ms
    digests_by_role = {}
    for key in (game, *branches):
        config = state.config(key)
        if config is not None:
            limit = _count_retained_games(state, key, config)
            digests = _iter_newest_game_files(state, trainable_game_files(state, key), limit)
            digests_by_role[f"games in the retained training windows of {key}"] = set(digests)
        elif key in branches and not 0 < branches[key].finished_at_ms < cutoff_ms:
            files = state.index.artifacts.get(("games", key), ())
            digests_by_role[f"games of {key}, which can still be promoted"] = {digest for _, digest in files}
    digests_by_role[f"games for the rollback of a branch of {game}"] = _collect_games_needed_for_rollback(state, game)
    return digests_by_role


def _collect_games_needed_for_rollback(state: State, game: str) -> set[str]:
    """Return the game files that a config would keep if its recent branch promotions were rolled back.

    A promotion can shrink the window, and the games of the branch displace the config's own games.
    """
    cutoff_ms = state.now_ms - state.retention.work_ms
    recent_takeovers = {}
    for key, branch in state.index.branches.get(game, {}).items():
        if branch.taken_over and branch.taken_over.at_ms >= cutoff_ms:
            recent_takeovers[key] = branch.taken_over
    config = state.config(game)
    if not recent_takeovers or config is None:
        return set()

    setting_name = f"config/{game}"
    limit = _count_retained_games(state, game, config)
    for takeover in recent_takeovers.values():
        if setting_name in takeover.settings:
            earlier_text = takeover.settings[setting_name][0]
            earlier_config = cast(GameConfig, settings_codec.decode_setting_json(setting_name, earlier_text))
            limit = max(limit, _count_retained_games(state, game, earlier_config))

    files = []
    for file in trainable_game_files(state, game):
        _, _, owner, *_ = file
        if owner not in recent_takeovers:
            files.append(file)
    return set(_iter_newest_game_files(state, files, limit))


def _count_retained_games(state: State, key: str, config: GameConfig) -> int:
    """Return the number of games in `window_multiple` training windows of a config."""
    totals = totals_with_shared_games(state, key) or Totals(key)
    return count_games_to_retain(state, key, config, totals)


def _iter_newest_game_files(state: State, files: Iterable[GamesEntry], limit: int) -> Iterator[str]:
    """Yield those of the files that contain the newest `limit` played games. Imported games never expire.

    Files that no node can serve or that would leave with their node, and those that are unfit for training, displace
    nothing, because training may have to read older files.
    """
    durability = Durability(state)
    is_served_by: dict[str, bool] = {}
    newer_games = 0
    for _, digest, _, games, is_imported, holders in files:
        if newer_games >= limit:
            return
        if is_imported:
            continue
        yield digest
        if holders not in is_served_by:
            is_safe = durability.has_remaining_copy(state.artifacts[digest])
            is_served_by[holders] = is_safe and not is_artifact_unavailable(state, digest)
        if is_served_by[holders] and not is_unfit_for_training(state, digest):
            newer_games += games
