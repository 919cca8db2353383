"""Old files: the played games and trained models that training no longer needs, which stay while there is room.

The retention controller enforces the limits of the whole cluster. Only a node knows how much space it lacks, so each
node gives up old files itself. No transition may use this module, because the size of a training window uses floats.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from functools import cache, partial
from operator import attrgetter

from statemachine import generated_ids, queries
from statemachine.artifacts.durability import designated_storage_nodes
from statemachine.artifacts.needs import FileNeeds
from statemachine.feature_levels import MANUAL_PROMOTIONS, OLD_FILES, OLD_UNPROMOTED_MODELS
from statemachine.models import registry as model_registry
from statemachine.models.rejections import was_skipped
from statemachine.schema.artifacts import Artifact
from statemachine.schema.models import Model, ModelStatus
from statemachine.settings.cluster import Retention
from statemachine.state import State

#: The most old files of a cluster, by kind. Each file is a row in the memory of every node.
MAX_OLD_FILES = {"games": 15_000, "model": 1_000}
#: The most bytes of all old files. A bucket never lacks room, and every backup contains these files.
MAX_OLD_BYTES = 100 * 10**9
#: Minimum lifetime of a registered orphan. Its nodes and buckets must see it listed, or it remains an orphan there, and
#: training waits for an orphaned state however often the operator registers it.
MIN_RECOVERED_LIFETIME_MS = 600_000

_DEFAULT_RETENTION = Retention()
#: Aliases for speed: each enum member lookup costs a Python call, and a config has thousands of models.
_CANDIDATE, _FORMER, _REJECTED = ModelStatus.CANDIDATE, ModelStatus.FORMER, ModelStatus.REJECTED
_get_seq = attrgetter("seq")


def iter_configs_whose_files_expire(state: State) -> Iterator[str]:
    """Yield the configs and their branches. A finished branch keeps its files while it can still be promoted."""
    cutoff_ms = state.now_ms - state.retention.work_ms
    for game in state.configs():
        if state.index.root_config(game) == game:
            yield game
            for key, branch in state.index.branches.get(game, {}).items():
                if state.config(key) is not None or 0 < branch.finished_at_ms < cutoff_ms:
                    yield key


def list_old_files(state: State, needs: FileNeeds) -> list[Artifact]:
    """Return the old files in the order of their deletion: unpromoted models and then the others, each oldest first.

    Training can produce far more models than champions, and these models must not displace the history of a run. Ask
    `may_expire` before deleting a file, which is too slow for all of them.
    """
    unpromoted: list[Artifact] = []
    rows: list[Artifact] = []
    for key in iter_configs_whose_files_expire(state):
        needed_digests = needs.collect_needed_games(key)
        games = state.index.games.get(key, ())
        rows += [
            state.artifacts[digest]
            for _, digest, _, _, is_imported, _ in games
            if not is_imported and digest not in needed_digests
        ]
        models = [
            model for model in model_registry.list_deletable_models(state, key) if state.artifacts[model.digest].job
        ]
        rows += [state.artifacts[model.digest] for model in models if model.status is _FORMER]
        unpromoted += [state.artifacts[model.digest] for model in _select_old_unpromoted_models(state, key, models)]
    return sorted(unpromoted, key=_get_seq) + sorted(rows, key=_get_seq)


def _select_old_unpromoted_models(state: State, key: str, models: list[Model]) -> list[Model]:
    # An earlier release tested no candidate while promotions were disabled, so an upgrade must not expire them.
    if not state.cluster.was_created_with(MANUAL_PROMOTIONS) and not state.controller("promotion").enabled:
        return []
    champion = state.models.get(queries.champion_digest(state, key))
    # A candidate that could not be evaluated may be the best model, so keep it until a later model wins a gating match.
    last_winner_seq = champion.seq if champion and not model_registry.is_initial_champion(champion) else 0
    rejected = []
    # Fast training skips many models, which must not displace those with a verdict.
    skipped = []
    for model in models:
        if was_skipped(model):
            skipped.append(model)
        elif model.status is _REJECTED or (model.status is _CANDIDATE and model.seq < last_winner_seq):
            rejected.append(model)
    kept_count = state.retention.rejected_models
    return [model for group in (rejected, skipped) for model in group[: max(len(group) - kept_count, 0)]]


def may_expire(state: State, needs: FileNeeds, row: Artifact) -> bool:
    """Return whether retention may delete a file whose lifetime has ended."""
    return not needs.is_needed(row) and not _is_recently_recovered(state, row)


def _is_recently_recovered(state: State, row: Artifact) -> bool:
    if state.now_ms >= row.created_at_ms + MIN_RECOVERED_LIFETIME_MS:
        return False
    if row.job:
        return generated_ids.is_recovered(row)
    # A recovered upload looks like any upload, but its node reports orphans until it has seen the file listed.
    return not state.index.with_orphans.isdisjoint(row.holders)


def may_lost_files_return(state: State) -> bool:
    """Return whether a storage node has started recently. Its disk may be missing only because it is not mounted."""
    cutoff_ms = state.now_ms - state.retention.dead_peer_ms
    return any(peer.joined_at_ms > cutoff_ms for peer in designated_storage_nodes(state))


def describe_fixed_limit(state: State, setting: str) -> str:
    """Return a retention setting with its value if no file beyond it stays, or an empty string if old files stay."""
    value = getattr(state.retention, setting)
    # At an earlier level, a node that lacks space has no command with which to give up a file.
    is_supported = state.cluster.supports(OLD_UNPROMOTED_MODELS if setting == "rejected_models" else OLD_FILES)
    return f"retention.{setting}={value}" if value < getattr(_DEFAULT_RETENTION, setting) or not is_supported else ""


def is_unpromoted_model(state: State, old_file: Artifact) -> bool:
    return old_file.kind != "games" and state.models[old_file.digest].status is not _FORMER


def _get_limiting_setting(state: State, row: Artifact) -> str:
    if row.kind == "games":
        return "window_multiple"
    return "rejected_models" if is_unpromoted_model(state, row) else "former_models"


def find_old_files_beyond_limits(state: State, needs: FileNeeds) -> list[tuple[str, str]]:
    """Return the digest of each old file that expires even if its nodes have room, and the reason."""
    describe_limit = cache(partial(describe_fixed_limit, state))
    keeps_lost_files = may_lost_files_return(state)
    counts: Counter[str] = Counter()
    size_bytes = 0
    expiries = []
    for row in reversed(list_old_files(state, needs)):
        kind = "games" if row.kind == "games" else "model"
        if fixed_limit := describe_limit(_get_limiting_setting(state, row)):
            expiries.append((row.digest, f"beyond the limit {fixed_limit}"))
        elif not row.holders and not keeps_lost_files:
            # The row would raise an alert and fail every backup, for a file that training does not need.
            expiries.append((row.digest, "an old file of which no copy remains"))
        elif counts[kind] >= MAX_OLD_FILES[kind]:
            expiries.append((row.digest, f"beyond the limit of {MAX_OLD_FILES[kind]:,} old {kind} files"))
        else:
            counts[kind] += 1
            size_bytes += row.size_bytes
            if size_bytes > MAX_OLD_BYTES:
                expiries.append((row.digest, f"beyond the limit of {MAX_OLD_BYTES // 10**9} GB of old files"))
    return expiries[::-1]
