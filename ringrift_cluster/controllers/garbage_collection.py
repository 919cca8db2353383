"""Decides which artifacts have expired, based only on the cluster state. See docs/operations/retention.md."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import cast

from ringrift_cluster.controllers.training.state import models_by_stored_state, retained_states
from ringrift_cluster.controllers.training.window import window_size_in_games
from statemachine import queries
from statemachine.artifacts.registry import models_in_plans
from statemachine.commands import Command
from statemachine.commands.artifacts import ForgetArtifact
from statemachine.feature_levels import OUTPUT_EXPIRY
from statemachine.indexes.artifacts import GamesEntry
from statemachine.models import registry as model_registry
from statemachine.schema.artifacts import HEURISTIC, RECORDS, RECOVERED, TRAINING_STATE, Artifact
from statemachine.schema.models import ModelStatus
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Training
from statemachine.state import State
from statemachine.work import availability, chains, checkpoints
from statemachine.work.project_versions import PROJECT
from statemachine.work.window import totals_with_shared_games, trainable_game_files

#: Maximum number of artifacts that expire in one pass.
MAX_EXPIRED = 50
#: Minimum lifetime of a registered orphan. Its nodes and buckets must see it listed, or it remains an orphan there, and
#: training waits for an orphaned state however often the operator registers it.
MIN_RECOVERED_LIFETIME_MS = 600_000
#: Artifact kinds with their own retention rules. They never expire as intermediate outputs or by-products.
KINDS_WITH_OWN_RULES = frozenset({"games", "model", PROJECT, HEURISTIC, TRAINING_STATE})

#: Matches the names of the jobs that controllers create. An artifact keeps its job's name after the job is deleted.
_PIPELINE_JOB_PATTERN = (
    r"(?:training-{key}-g\d+-\d+(?:-(?P<step>.+))?"
    r"|(?:selfplay|initial)-{key}-\d+"
    r"|(?:gauntlet|watch|rating|validation)-{key}-(?:g\d+-)?[0-9a-f]{{8,}}(?:-.+)?"
    r"|audit/[0-9a-f]{{24}}"
    r")\.\d+"
)

#: Aliases for speed: each enum member lookup costs a Python call, and a config has thousands of models.
_REJECTED, _CANDIDATE, _FORMER = ModelStatus.REJECTED, ModelStatus.CANDIDATE, ModelStatus.FORMER

#: The digest of an artifact and the reason why it has expired.
Expiry = tuple[str, str]


def expire_artifacts(state: State) -> list[Command]:
    """Remove the next expired artifacts from the registry. The nodes that store them then delete their copies."""
    return [ForgetArtifact(digest, reason) for digest, reason in islice(expired_artifacts(state), MAX_EXPIRED)]


def expired_artifacts(state: State) -> Iterator[Expiry]:
    """Yield every artifact that has expired.

    An artifact expires only if a retention rule covers it and nothing uses it. No rule covers user uploads (except
    games, models and code), the outputs of user-submitted work items (except games and records), or the checkpoints of
    unfinished work items.
    """
    listed = {version.digest for project in state.projects().values() for version in project.versions}
    in_use = (state.index.readers, state.index.kept, models_in_plans(state), listed)
    for digest, reason in _artifacts_past_lifetime(state):
        is_used = any(digest in users for users in in_use)
        if not is_used and not _is_recently_recovered(state, state.artifacts[digest]):
            yield digest, reason


def _is_recently_recovered(state: State, artifact: Artifact) -> bool:
    if state.now_ms >= artifact.created_at_ms + MIN_RECOVERED_LIFETIME_MS:
        return False
    if artifact.job:
        return artifact.job.startswith(RECOVERED)
    # A recovered import looks like any import, but its node reports orphans until it has seen the file listed.
    return not state.index.with_orphans.isdisjoint(artifact.holders)


def _artifacts_past_lifetime(state: State) -> Iterator[Expiry]:
    for game in state.configs():
        if state.index.root_config(game) == game:
            yield from _expired_games_and_models(state, game)
    yield from _expired_states(state)
    since = state.now_ms - state.retention.work_ms
    for (kind, key), files in state.index.artifacts.items():
        if kind == PROJECT:
            old = (digest for _, digest in files if state.artifacts[digest].created_at_ms < since)
            yield from ((digest, "no project lists this code version any more") for digest in old)
        elif kind not in KINDS_WITH_OWN_RULES and key and state.cluster.supports(OUTPUT_EXPIRY):
            yield from _expired_pipeline_outputs(state, kind, key)


def _expired_games_and_models(state: State, game: str) -> Iterator[Expiry]:
    """Yield the expired games and models of a config and its experiment branches, which share game files."""
    branches = state.index.branches.get(game, {})
    since = state.now_ms - state.retention.work_ms
    old_games: dict[str, Iterable[str]] = {}
    borrowed: set[str] = set()
    for key in (game, *branches):
        if (config := state.config(key)) is not None:
            limit = _retained_game_count(state, key, config.training)
            old_games[key] = _expired_game_files(state, key, trainable_game_files(state, key), limit, borrowed)
        elif 0 < branches[key].finished_at_ms < since:
            # A finished branch keeps its games for the retention period, during which its parent may still take it
            # over.
            old_games[key] = (digest for _, digest in state.index.artifacts.get(("games", key), ()))
    borrowed |= _games_for_rollback(state, game)
    for key, digests in old_games.items():
        yield from ((digest, "older than every training window") for digest in digests if digest not in borrowed)
        yield from _expired_models(state, key)


def _games_for_rollback(state: State, game: str) -> set[str]:
    """Return the game files that a config would keep if its recent branch promotions were rolled back.

    A promotion can shrink the window, and the games of the branch displace the config's own games.
    """
    since = state.now_ms - state.retention.work_ms
    takeovers = {key: branch.taken_over for key, branch in state.index.branches.get(game, {}).items()}
    recent = {key: takeover for key, takeover in takeovers.items() if takeover and takeover.at_ms >= since}
    config = state.config(game)
    if not recent or config is None:
        return set()
    name = f"config/{game}"
    earlier_texts = [takeover.settings[name][0] for takeover in recent.values() if name in takeover.settings]
    earlier_configs = [cast(GameConfig, settings_codec.decode(name, text)) for text in earlier_texts]
    limit = max(_retained_game_count(state, game, settings.training) for settings in (config, *earlier_configs))
    files: list[GamesEntry] = []
    for file in trainable_game_files(state, game):
        _, _, owner, *_ = file
        if owner not in recent:
            files.append(file)
    borrowed: set[str] = set()
    expired = _expired_game_files(state, game, files, limit, borrowed)
    own_digests = {digest for _, digest, owner, *_ in files if owner == game}
    return own_digests.difference(expired) | borrowed


def _retained_game_count(state: State, key: str, training: Training) -> int:
    """Return the number of games in `window_multiple` training windows of a config."""
    totals = totals_with_shared_games(state, key)
    window = window_size_in_games(training, totals.champion_game_count if totals else 0)
    return window * state.retention.window_multiple


def _expired_game_files(
    state: State, key: str, files: Iterable[GamesEntry], limit: int, borrowed: set[str]
) -> list[str]:
    """Return a config's own files that are older than the newest `limit` games of `files`, oldest first.

    Files of other configs that fall within the limit are added to `borrowed`. Imported games never displace
    self-play games, of which the user has no other copy. Files that no node can serve displace nothing, because
    training reads older files instead.
    """
    old = []
    served: dict[str, bool] = {}
    newer = newer_played = 0
    for _, digest, config, games, imported, holders in files:
        if (newer if imported else newer_played) >= limit:
            if config == key:
                old.append(digest)
            continue
        if config != key:
            borrowed.add(digest)
        if holders not in served:
            served[holders] = not availability.is_artifact_unavailable(state, digest)
        if served[holders]:
            newer += games
            if not imported:
                newer_played += games
    return old[::-1]


def _expired_models(state: State, key: str) -> Iterator[Expiry]:
    for _, digest in state.index.artifacts.get(("model", key), ()):
        if digest not in state.models and state.artifacts[digest].job not in state.jobs:
            yield digest, "the work item that reproduced this model has been deleted"
    deletable = model_registry.deletable_models(state, key)
    champion = state.models.get(queries.champion_digest(state, key))
    # A candidate that could not be evaluated may be the best model, so keep it until a later model wins a gating match.
    since = champion.seq if champion and not model_registry.is_initial_champion(champion) else 0
    rejected = [
        model.digest
        for model in deletable
        if model.status is _REJECTED or (model.status is _CANDIDATE and model.seq < since)
    ]
    former = [model.digest for model in deletable if model.status is _FORMER]
    max_rejected = state.retention.rejected_models
    # Training that continues from a state also needs the weights of the same training job.
    resumable = set(models_by_stored_state(state, key).values())
    for digests, reason in (
        (
            rejected[: max(len(rejected) - max_rejected, 0)],
            f"never promoted, and beyond the limit of {max_rejected} rejected models",
        ),
        (former, f"beyond the limit of {state.retention.former_models} former champions"),
    ):
        yield from ((digest, reason) for digest in digests if digest in state.artifacts and digest not in resumable)


def _expired_states(state: State) -> Iterator[Expiry]:
    """Yield the training states that newer ones have superseded.

    A state that belongs to no model yet may still get one from a stage after training, as long as its job exists.
    """
    keys = [key for kind, key in state.index.artifacts if kind == TRAINING_STATE]
    if not keys or not state.cluster.supports(OUTPUT_EXPIRY):
        return
    retained = retained_states(state)
    for key in keys:
        owned = {state.models[digest].state for _, digest in state.index.models.get(key, ())}
        for _, digest in state.index.artifacts[TRAINING_STATE, key]:
            job = state.artifacts[digest].job
            if job and digest not in retained and (digest in owned or job not in state.jobs):
                yield digest, "newer training state has superseded this one"


def _expired_pipeline_outputs(state: State, kind: str, key: str) -> Iterator[Expiry]:
    """Yield the expired outputs that one stage passes to the next, and by-products of other pipeline jobs."""
    artifacts, jobs = state.artifacts, state.jobs
    match_job = re.compile(_PIPELINE_JOB_PATTERN.format(key=re.escape(key))).fullmatch
    model_jobs = {artifacts[digest].job for _, digest in state.index.artifacts.get(("model", key), ())}
    contenders = (queries.champion_digest(state, key), *queries.candidate_digests(state, key))
    training_items = {state.models[digest].work for digest in contenders if digest}
    newest_jobs: dict[str, str] = {}
    for _, digest in reversed(state.index.artifacts[kind, key]):
        job = artifacts[digest].job
        if kind == RECORDS and job and job not in jobs and digest not in state.models:
            yield digest, "the work item that produced these records has been deleted"
            continue
        if (match := match_job(job)) is None or digest in state.models:
            continue
        if checkpoints.is_deletable_checkpoint(state, artifacts[digest]):
            continue
        step = match["step"]
        work = state.work.get(job.rpartition(".")[0])
        if step is None and (work is None or not chains.is_continued(state, work)):
            if job not in jobs and job not in model_jobs:
                yield digest, "the work item that produced this by-product has been deleted"
            continue
        # Recent outputs are kept for `work retry`, `models keep` and `models reproduce`, as long as their work items
        # exist, because these commands need both.
        is_newest = newest_jobs.setdefault(step or "training", job) == job
        training = job[: match.start("step") - 1] if step else job.rpartition(".")[0]
        if job not in jobs or not (is_newest or training in training_items):
            yield digest, "no training job needs this intermediate output any more"
