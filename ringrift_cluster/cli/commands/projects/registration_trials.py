"""The trial runs of `projects add`, and the upload of the initial models that they produce."""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec

from executors.storage import directory_archive
from executors.storage.durable_files import sha256_of
from executors.storage.file_copies import remove_tree
from executors.storage.tar_extraction import TreeArchiveError
from ringrift_cluster.cli.commands.projects.trial_output import start_trial_progress_printer
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.interrupts import catch_termination_signals
from ringrift_cluster.cli.core.lookups import fetch_if_exists
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.client import Client, Conflict, NotFound
from ringrift_cluster.projects import (
    manifest,
    passed_trials,
    stage_trials,
)
from ringrift_cluster.projects.capabilities import ProjectCapabilities, ProjectCapabilityDetector
from ringrift_cluster.projects.game_variety import RepeatedGamesError
from ringrift_cluster.projects.manifest import BadProject, Project
from ringrift_cluster.projects.stage_trials import StageResult
from ringrift_cluster.protocol.models import ModelFilter
from ringrift_cluster.protocol.reviews import describe_unchecked_versions
from statemachine.settings.game_configs import GameConfig


class TrialResultsForPlayerCount(msgspec.Struct, frozen=True):
    """The game configs that have the same number of players, and the trial results for the first of them."""

    keys: list[str]
    place: Path
    stages: list[StageResult]
    #: Capabilities of the programs. Detected only for projects that have a ringrift.toml.
    abilities: ProjectCapabilities | None = None


def run_trials(
    project: Project,
    checkout: Path,
    configs: dict[str, GameConfig],
    python: str,
    call: CliContext,
    caches_dir: Path,
    *,
    run: bool,
) -> Iterator[TrialResultsForPlayerCount]:
    """Run trials with one game config for each number of players, and stop at the first failure. Raises BadProject.

    The directory of a failed trial is kept for its logs, so the cache, which can be large, is in `caches_dir`.
    """
    config_by_digest: dict[str, str] = {}
    player_counts = sorted({game_config.players for game_config in configs.values()})
    for players in player_counts:
        keys = [key for key, game_config in configs.items() if game_config.players == players]
        trial_dir = Path(tempfile.mkdtemp(prefix=passed_trials.PREFIX))
        caches_link = trial_dir / stage_trials.SHARED_CACHE.parent
        caches_link.symlink_to(caches_dir)
        # A RingRift checkout is too large to compare, and its stages are known to work.
        has_manifest = (project.checkout / manifest.FILE).is_file()
        passed = passed_trials.TrialResultCache(project, checkout, keys[0], trial_dir) if run and has_manifest else None
        with catch_termination_signals() as interrupted, start_trial_progress_printer(quiet=call.as_json) as observer:
            if len(player_counts) > 1 and not call.as_json:
                print_text(f"testing {keys[0]} ({players} players)", err=True)
            stages = []
            for stage in stage_trials.run_stage_trials(
                project, keys[0], python, trial_dir, run=run, interrupted=interrupted, observer=observer, passed=passed
            ):
                stages.append(stage)
                if (
                    stage.stage == "initial"
                    and stage.file
                    and _should_trial_model_become_champion(call.client, project, keys[0])
                ):
                    _reject_model_owned_by_other_config(
                        call.client, keys[0], _pack_model_if_directory(stage), config_by_digest
                    )
            capabilities = None
            if passed and not any(stage.problem for stage in stages):
                passed.delete_records()
            if passed and not any(stage.problem for stage in stages) and not project.evaluation_only:
                capability_trials = ProjectCapabilityDetector(
                    project, keys[0], stages, trial_dir, interrupted=interrupted, observer=observer
                )
                capabilities = capability_trials.detect_capabilities(configs[keys[0]].gate.baselines)
                stages += capabilities.failed
        caches_link.unlink()
        if interrupted():
            # The errors of the stopped programs say nothing about the project.
            remove_tree(trial_dir)
            raise KeyboardInterrupt
        yield TrialResultsForPlayerCount(keys, trial_dir, stages, capabilities)
        if any(stage.problem for stage in stages):
            return


def recheck_game_variety(call: CliContext, project: Project, key: str, place: Path) -> bool:
    """Return whether the evaluation's games differ, without trying self-play or training. Raises BadProject.

    A stage that fails here refuses nothing, because the user has not asked for trials.
    """
    if any(project.get_stage_needs(stage).gpus for stage in project.stages if stage.name in ("initial", "evaluation")):
        return False
    with catch_termination_signals() as interrupted, start_trial_progress_printer(quiet=call.as_json) as observer:
        results = list(
            stage_trials.run_stage_trials(
                project, key, sys.executable, place, run=True, interrupted=interrupted, only_initial_and_evaluation=True
            )
        )
        is_varied = not any(result.problem for result in results) and not interrupted()
        if is_varied:
            # If all initial models are equal, only a trained model can show that the openings matter.
            opponent = download_champion(call.client, key, place) or Path(results[0].file)
            detector = ProjectCapabilityDetector(
                project, key, results, place, interrupted=interrupted, observer=observer, trained_model=opponent
            )
            try:
                is_varied = detector.check_game_variety()
            except RepeatedGamesError as error:
                raise BadProject(f"{error}. Nothing was uploaded") from error
    if interrupted():
        raise KeyboardInterrupt
    return is_varied


def download_champion(client: Client, key: str, place: Path) -> Path | None:
    for champion in client.models(ModelFilter(config=key, status="champion", limit=1)).models:
        client.download(champion.digest, model_file := place / champion.digest[:12])
        return model_file
    return None


def describe_unchecked_evaluation(project: Project) -> list[str]:
    """Return the note for an evaluation that has not passed the check for repeated games, if that check applies."""
    is_checked = not project.evaluation_only and (project.checkout / manifest.FILE).is_file()
    return [f"warning: {describe_unchecked_versions()}"] if is_checked else []


def upload_initial_models(client: Client, project: Project, trials: list[TrialResultsForPlayerCount]) -> dict[str, str]:
    """Upload each trial's initial model for configs that have no champion, so that no job has to create another."""
    model_files = {
        trial_group.keys[0]: stage
        for trial_group in trials
        for stage in trial_group.stages
        if stage.stage == "initial" and stage.file
    }
    digests = {}
    for key, stage in model_files.items():
        if not _should_trial_model_become_champion(client, project, key):
            continue
        model_file = _pack_model_if_directory(stage)
        try:
            digests[key] = client.upload(model_file, kind="model", config=key, initial=True)
        except Conflict:
            # A new file conflicts only with a deleted config, which accepts no file until it exists again. A job then
            # creates its first model.
            if _is_file_registered(client, model_file):
                raise
    return digests


def _is_file_registered(client: Client, file: Path) -> bool:
    return fetch_if_exists(lambda: client.artifact(sha256_of(file))) is not None


def _pack_model_if_directory(stage: StageResult) -> Path:
    """Return the model of a trial as a file, which for a directory is its archive."""
    model = Path(stage.file)
    if not model.is_dir():
        return model
    archive = Path(stage.folder, "packed", model.name)
    archive.parent.mkdir(exist_ok=True)
    try:
        with archive.open("wb") as file:
            directory_archive.pack(model, file)
    except TreeArchiveError as error:
        raise BadProject(f"cannot store the model of [{stage.stage}]: {error}") from error
    return archive


def _should_trial_model_become_champion(client: Client, project: Project, key: str) -> bool:
    """Return whether the model from a config's trial run should become its first champion.

    It should not if the config has a champion, or if the trial runs a reduced version of the initial stage. Training
    state is stored only by a job.
    """
    if any(stage.trial or stage.program.state for stage in project.stages if stage.name == "initial"):
        return False
    return not client.models(ModelFilter(config=key, status="champion", limit=1)).models


def _reject_model_owned_by_other_config(client: Client, key: str, file: Path, first: dict[str, str]) -> None:
    """Raise BadProject if the initial model already belongs to another game config.

    `first` maps the model digests of earlier trials to their configs. The check runs before the remaining stages so
    that it fails early.
    """
    digest = sha256_of(file)
    owner = first.setdefault(digest, key)
    with suppress(NotFound):
        owner = client.model(digest).model.config
    if owner != key:
        raise BadProject(
            f"[initial] produces the same weights for {key} as for {owner}, but a model can belong to only one config; "
            "initialize the weights from {seed}, which differs for each config"
        )
