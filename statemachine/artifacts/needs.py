"""Decides whether a file is needed, and why. Retention, deletion, backups and `artifacts show` all ask this module.

A file that nothing needs is kept for its lifetime, which the retention controller decides. State machine transitions
use `refuse_deletion_if_in_use` and the `collect_files_*` functions, so a change to their results or messages needs a
new feature level. No transition may use `FileNeeds.iter_needs`, because the size of a training window uses floats.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import cached_property
from itertools import chain
from typing import NamedTuple

from statemachine import queries
from statemachine.artifacts import game_needs, heuristics, training_needs
from statemachine.commands.searches import StartOptionSearch
from statemachine.errors import Code, Refused
from statemachine.feature_levels import TRAINING_LINES
from statemachine.models import registry as model_registry
from statemachine.models.collapses import find_sound_model
from statemachine.models.gate_role import uses_untested_models
from statemachine.models.trends import get_trend
from statemachine.schema.artifacts import Artifact
from statemachine.schema.plans import PlanStatus
from statemachine.schema.searches import SearchStatus
from statemachine.state import State
from statemachine.types import TextEnum
from statemachine.work import checkpoints, project_versions


class NeedCode(TextEnum):
    #: The file is needed now, or may be needed for a rollback or a reproduction.
    IN_USE = "in_use"
    #: A restored cluster needs the file to continue where it stopped.
    CONTINUES_TRAINING = "continues_training"
    #: Training may have to fall back to the file, or to read its games.
    FALLBACK = "fallback"
    #: A backup copies the file early, but this need alone does not stop retention.
    OPTIONAL = "optional"


class Need(NamedTuple):
    digest: str
    code: NeedCode
    #: What the file is, such as "champion of hex8_2p".
    role: str


class FileNeeds:
    """The needs for files in one state. The parts that concern many files are computed once."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._deletable_models: dict[str, set[str]] = {}
        self._games_by_config_and_role: dict[str, dict[str, set[str]]] = {}

    def is_needed(self, row: Artifact) -> bool:
        return any(need.code is not NeedCode.OPTIONAL for need in self.iter_needs(row))

    def iter_needs(self, row: Artifact) -> Iterator[Need]:
        """Yield every reason to keep a file."""
        readers = self._state.index.readers.get(row.digest, 0)
        yield from (Need(row.digest, NeedCode.IN_USE, role) for role, _ in self.iter_uses(row, readers))
        if checkpoints.is_deletable_checkpoint(self._state, row):
            yield Need(row.digest, NeedCode.IN_USE, "checkpoint of an unfinished work item")
        if row.kind == "model" and not row.job:
            yield Need(row.digest, NeedCode.FALLBACK, "imported model, which stays until it is removed")
        if row.kind != "games":
            yield from self._needs_by_digest.get(row.digest, ())
            return
        if not row.job:
            yield Need(row.digest, NeedCode.FALLBACK, "imported games, which stay until they are removed")
        for role, digests in self._collect_games_by_role(row.config).items():
            if row.digest in digests:
                yield Need(row.digest, NeedCode.FALLBACK, role)

    def collect_needed_games(self, config: str) -> set[str]:
        """Return the game files that training needs, of a config and of the configs with which it shares games."""
        return set[str]().union(*self._collect_games_by_role(config).values())

    def iter_uses(self, row: Artifact, readers: int) -> Iterator[tuple[str, str]]:
        """Yield the role and the refusal of each use for which not even an operator can delete a file."""
        state, digest = self._state, row.digest
        model = state.models.get(digest)
        if model is not None and digest not in self._collect_deletable_models(model.config):
            role = f"retained model (status: {model.status})"
            yield role, f"it is a {role}"
        if readers:
            role = f"input of {readers} unfinished {'work item' if readers == 1 else 'work items'}"
            yield role, f"it is an {role}"
        if project_versions.is_version_in_any_project(state, digest):
            yield "code version of a project", "it is a code version of a project"
        # A lost file cannot serve a reproduction, and a lost training state blocks training until it is removed.
        is_lost = not row.holders and state.cluster.supports(TRAINING_LINES)
        if digest in state.index.kept and not is_lost:
            yield "input for the reproduction of a pinned model", "it is needed to reproduce a kept model"

    def _collect_deletable_models(self, config: str) -> set[str]:
        if config not in self._deletable_models:
            models = model_registry.list_deletable_models(self._state, config)
            self._deletable_models[config] = {model.digest for model in models}
        return self._deletable_models[config]

    def _collect_games_by_role(self, config: str) -> dict[str, set[str]]:
        game = self._state.index.root_config(config)
        if game not in self._games_by_config_and_role:
            self._games_by_config_and_role[game] = game_needs.collect_needed_games_by_role(self._state, game)
        return self._games_by_config_and_role[game]

    @cached_property
    def _needs_by_digest(self) -> dict[str, list[Need]]:
        needs: dict[str, list[Need]] = {}
        for need in chain(iter_needs_to_continue(self._state), _iter_fallback_needs(self._state)):
            needs.setdefault(need.digest, []).append(need)
        return needs


def refuse_deletion_if_in_use(state: State, row: Artifact, *, readers: int) -> None:
    """Refuse to delete a file that is in use. `readers` is the number of unfinished work items that read it."""
    for _, refusal in FileNeeds(state).iter_uses(row, readers):
        raise Refused(Code.CONFLICT, f"cannot delete artifact {row.digest}: {refusal}")


def collect_files_needed_outside_configs(state: State, configs: Collection[str], items: Collection[str]) -> set[str]:
    """Return the files that must survive the deletion of these configs and work items.

    These are the inputs and outputs of other work, the models and training states of other configs, and project code.
    """
    other_models = [model for model in state.models.values() if model.config not in configs]
    digests = {model.digest for model in other_models}
    digests.update(model.state for model in other_models if model.state)
    digests.update(file.digest for name, item in state.work.items() if name not in items for file in item.spec.inputs)
    digests.update(file.digest for job in state.jobs.values() if job.config not in configs for file in job.outputs)
    digests.update(_list_code_versions(state))
    for search in state.searches.values():
        evaluation = search.spec.evaluation
        if evaluation and evaluation.config not in configs:
            digests.update(file.digest for file in evaluation.inputs)
    return digests


def collect_files_of_open_items_and_projects(state: State) -> set[str]:
    """Return the files that can come into use while the rows of a deleted config are still being removed."""
    return {*state.index.readers, *_list_code_versions(state)}


def _list_code_versions(state: State) -> list[str]:
    return [version.digest for project in state.projects().values() for version in project.versions]


def iter_needs_to_continue(state: State) -> Iterator[Need]:
    """Yield the files that a cluster with this state needs in order to continue."""
    files = chain(_iter_irreplaceable_files(state), _iter_current_files(state))
    yield from (Need(digest, NeedCode.CONTINUES_TRAINING, role) for digest, role in files)
    yield from (Need(digest, NeedCode.OPTIONAL, role) for digest, role in _iter_recent_models(state))


def _iter_recent_models(state: State) -> Iterator[tuple[str, str]]:
    for config, digest in state.index.champions.items():
        yield digest, f"champion of {config}"
    for config in state.configs():
        # Training in lockstep starts from the newest model that is not weaker than the champion.
        if models := state.index.models.get(config):
            _, newest = next(reversed(models))
            yield newest, f"newest model of {config}"
        yield from ((digest, f"candidate of {config}") for digest in queries.candidate_digests(state, config))
        # A new champion is tested against the previous one, and rolled back if it loses.
        for digest in queries.champion_history(state, config, limit=2)[1:]:
            yield digest, f"previous champion of {config}"
    yield from _iter_tested_models(state)


def _iter_irreplaceable_files(state: State) -> Iterator[tuple[str, str]]:
    finished = {name for name, branch in state.branches.items() if branch.finished_at_ms}
    for config, digest in state.index.champions.items():
        if config not in finished:
            yield digest, f"champion of {config}"
    for _, digest in sorted(state.index.kept_models):
        yield digest, f"kept model of {state.models[digest].config}"
    used_versions = project_versions.versions_in_use(state)
    for name, project in state.projects().items():
        yield project.selected, f"selected code of {name}"
        for version in project.versions:
            if version.digest in used_versions:
                yield version.digest, f"code of {name} in use"


def _iter_current_files(state: State) -> Iterator[tuple[str, str]]:
    for config in state.configs():
        yield heuristics.selfplay_weights_digest(state, config), f"heuristic weights of {config}"
        if (continued := training_needs.find_model_to_continue_training(state, config)) is not None:
            yield continued.state or "", f"training state of {config}"
            yield continued.digest, f"model of the training state of {config}"
        # A new branch starts from this state.
        if (champion := state.models.get(queries.champion_digest(state, config))) is not None:
            yield champion.state or "", f"training state of the champion of {config}"
    yield from ((digest, "player in a tournament or test") for digest in sorted(models_in_running_match_plans(state)))
    read_models = state.index.readers.keys() & state.models.keys()
    yield from ((digest, "model that an open item reads") for digest in sorted(read_models))
    for name, project in state.projects().items():
        yield project.before, f"previous code of {name}"


def _iter_fallback_needs(state: State) -> Iterator[Need]:
    for digest in sorted(training_needs.collect_training_states_to_retain(state)):
        yield Need(digest, NeedCode.FALLBACK, "training state that no durable state has superseded, or for a rollback")
    models = training_needs.collect_independent_heads(state)
    for config in state.index.models:
        models |= training_needs.collect_models_of_training_states(state, config)
    for digest in sorted(models):
        yield Need(digest, NeedCode.FALLBACK, "model from which training can continue")
    yield from (Need(digest, NeedCode.FALLBACK, role) for digest, role in _iter_tested_models(state))


def _iter_tested_models(state: State) -> Iterator[tuple[str, str]]:
    for key, config in state.configs().items():
        if uses_untested_models(config) and (sound := find_sound_model(state, key)):
            yield sound.model, f"newest sound model of {key}"
        if trend := get_trend(state, key):
            yield trend.reference, f"reference for the strength trend of {key}"
            yield trend.best, f"best model in the strength trend of {key}"


def models_in_running_match_plans(state: State) -> frozenset[str]:
    """Return the models and heuristic weights that play in a running tournament, A/B test or option search."""
    return frozenset(map(model_registry.participant_model_digest, list_players_in_use(state)))


def list_players_in_use(state: State) -> list[str]:
    """Return the players of running tournaments and A/B tests, and the bases of running option searches."""
    running_plans = (plan for plan in state.plans.values() if plan.status is PlanStatus.RUNNING)
    players = [player for plan in running_plans for player in plan.spec.players]
    running_searches = (search.spec for search in state.searches.values() if search.status is SearchStatus.RUNNING)
    return players + [search.base for search in running_searches if isinstance(search, StartOptionSearch)]
