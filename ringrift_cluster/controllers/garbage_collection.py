"""Retention: the lifetime of every artifact, as one pure function of the state. docs/retention.md has the rules."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from itertools import islice

from ringrift_cluster.controllers.training.window import window_games
from statemachine import queries
from statemachine.artifacts.registry import models_in_plans
from statemachine.commands import Command
from statemachine.commands.artifacts import ForgetArtifact
from statemachine.models import registry as model_registry
from statemachine.schema.artifacts import HEURISTIC
from statemachine.schema.models import ModelStatus
from statemachine.settings.game_configs import Training
from statemachine.state import State
from statemachine.work import availability, checkpoints
from statemachine.work.project_versions import PROJECT
from statemachine.work.window import games_for, learnt_from

#: files forgotten in one pass
MAX_EXPIRED = 50
#: Earlier releases kept exports and by-products, so these expire only after the operator has raised the level.
OUTPUTS_LEVEL = 4
#: kinds that never expire as the output of a step or as a by-product
OWN_RULES = frozenset({"games", "model", PROJECT, HEURISTIC})

#: The names that the controllers give to jobs. An artifact keeps this name after its job has been deleted.
_LOOP_JOB = (
    r"(?:training-{key}-g\d+-\d+(?:-(?P<step>.+))?"
    r"|(?:selfplay|initial)-{key}-\d+"
    r"|(?:gauntlet|watch|rating|validation)-{key}-(?:g\d+-)?[0-9a-f]{{8,}}(?:-.+)?"
    r"|audit/[0-9a-f]{{24}}"
    r")\.\d+"
)

#: looking a member up on its class costs a Python call, and a config has thousands of models
_REJECTED, _CANDIDATE, _FORMER = ModelStatus.REJECTED, ModelStatus.CANDIDATE, ModelStatus.FORMER

#: the digest of an artifact, and why it has expired
Expiry = tuple[str, str]


def expire_artifacts(state: State) -> list[Command]:
    """Forget the next expired artifacts. Their holders then delete them."""
    return [ForgetArtifact(digest, reason) for digest, reason in islice(expired(state), MAX_EXPIRED)]


def expired(state: State) -> Iterator[Expiry]:
    """Yield every artifact whose lifetime is over.

    An artifact expires only if a rule names it and nothing uses it. No rule names the uploads of users other than
    games, models and code, the outputs of their own work items, or the checkpoints of unfinished items.
    """
    listed = {version.digest for project in state.projects().values() for version in project.versions}
    in_use = (state.index.readers, state.index.kept, models_in_plans(state), listed)
    for digest, reason in _past_lifetime(state):
        if not any(digest in users for users in in_use):
            yield digest, reason


def _past_lifetime(state: State) -> Iterator[Expiry]:
    for game in state.configs():
        if state.index.game_of(game) == game:
            yield from _of_game(state, game)
    since = state.now_ms - state.retention.work_ms
    for (kind, key), files in state.index.artifacts.items():
        if kind == PROJECT:
            old = (digest for _, digest in files if state.artifacts[digest].created_at_ms < since)
            yield from ((digest, "no project lists this version any more") for digest in old)
        elif kind not in OWN_RULES and key and state.cluster.feature_level >= OUTPUTS_LEVEL:
            yield from _loop_outputs(state, kind, key)


def _of_game(state: State, game: str) -> Iterator[Expiry]:
    """Yield the old games and models of a config and its branches, which read each other's games."""
    branches = state.index.branches.get(game, {})
    since = state.now_ms - state.retention.work_ms
    old_games: dict[str, Iterable[str]] = {}
    borrowed: set[str] = set()
    for key in (game, *branches):
        if (config := state.config(key)) is not None:
            old_games[key] = _old_games(state, key, config.training, borrowed)
        elif 0 < branches[key].finished_at_ms < since:
            # Until then the branch may still be taken over.
            old_games[key] = (digest for _, digest in state.index.artifacts.get(("games", key), ()))
    for key, digests in old_games.items():
        yield from ((digest, "older than every training window") for digest in digests if digest not in borrowed)
        yield from _old_models(state, key)


def _old_games(state: State, key: str, training: Training, borrowed: set[str]) -> list[str]:
    """Return a config's own files beyond its last `window_multiple` windows, oldest first.

    The files of other configs within these windows are added to `borrowed`. Imported games do not count against played
    games, of which the user has no other copy. Files that no node can deliver count against neither, because training
    reads older files in their place.
    """
    totals = learnt_from(state, key)
    limit = window_games(training, totals.games_behind if totals else 0) * state.retention.window_multiple
    old = []
    served: dict[str, bool] = {}
    newer = newer_played = 0
    for _, digest, config, games, imported, holders in games_for(state, key):
        if (newer if imported else newer_played) >= limit:
            if config == key:
                old.append(digest)
            continue
        if config != key:
            borrowed.add(digest)
        if holders not in served:
            served[holders] = not availability.unserved(state, digest)
        if served[holders]:
            newer += games
            if not imported:
                newer_played += games
    return old[::-1]


def _old_models(state: State, key: str) -> Iterator[Expiry]:
    for _, digest in state.index.artifacts.get(("model", key), ()):
        if digest not in state.models and state.artifacts[digest].job not in state.jobs:
            yield digest, "the item that made this model again is deleted"
    spare = model_registry.deletable_models(state, key)
    champion = state.models.get(queries.champion(state, key))
    # A candidate that could not be tested may be the best model, until a later one has won a test.
    since = champion.seq if champion and not model_registry.was_first(champion) else 0
    rejected = [
        row.digest for row in spare if row.status is _REJECTED or (row.status is _CANDIDATE and row.seq < since)
    ]
    former = [row.digest for row in spare if row.status is _FORMER]
    most = state.retention.rejected_models
    for digests, reason in (
        (rejected[: max(len(rejected) - most, 0)], f"not promoted, and {most} later ones are kept"),
        (former, f"{state.retention.former_models} later champions are kept"),
    ):
        yield from ((digest, reason) for digest in digests if digest in state.artifacts)


def _loop_outputs(state: State, kind: str, key: str) -> Iterator[Expiry]:
    """Yield the outputs of steps, such as exports, and the by-products of the loop's other jobs."""
    artifacts, jobs = state.artifacts, state.jobs
    match_job = re.compile(_LOOP_JOB.format(key=re.escape(key))).fullmatch
    model_jobs = {artifacts[digest].job for _, digest in state.index.artifacts.get(("model", key), ())}
    contenders = (queries.champion(state, key), *queries.candidates(state, key))
    trainings = {state.models[digest].work for digest in contenders if digest}
    newest_jobs: dict[str, str] = {}
    for _, digest in reversed(state.index.artifacts[kind, key]):
        job = artifacts[digest].job
        if (match := match_job(job)) is None or digest in state.models:
            continue
        if checkpoints.is_managed(state, artifacts[digest]):
            continue
        if (step := match["step"]) is None:
            if job not in jobs and job not in model_jobs:
                yield digest, "the item that made this by-product is deleted"
            continue
        # These stay for `work retry`, `models keep` and `models reproduce`, which need the work items too.
        is_newest = newest_jobs.setdefault(step, job) == job
        if job not in jobs or not (is_newest or job[: match.start("step") - 1] in trainings):
            yield digest, "no training needs this intermediate output any more"
