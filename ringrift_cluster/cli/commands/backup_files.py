"""Selects the artifacts that belong in a backup, and downloads them into an archive."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from msgspec.structs import replace

from executors.storage.paced_writes import open_paced
from ringrift_cluster.client import Client, NotFound, Refused, Unavailable
from ringrift_cluster.client.operations.files import stream_artifact
from ringrift_cluster.controllers.training.state import find_model_to_continue_training
from ringrift_cluster.raft.backup_archive import ArchiveWriter, BackupArtifact, BackupManifest
from statemachine import queries
from statemachine.artifacts.registry import models_in_running_match_plans
from statemachine.experiments import heuristics
from statemachine.state import State
from statemachine.work import project_versions


def select_backup_artifacts(state: State) -> list[BackupArtifact]:
    """List the artifacts that a cluster restored from this state needs in order to continue, required ones first."""
    files: dict[str, BackupArtifact] = {}
    for digest, role in _list_required_artifacts(state):
        row = state.artifacts.get(digest)
        files.setdefault(digest, BackupArtifact(digest, row.size_bytes if row else 0, role, required=True))
    for digest, role in _list_optional_artifacts(state):
        if (row := state.artifacts.get(digest)) is not None:
            files.setdefault(digest, BackupArtifact(digest, row.size_bytes, role, required=False))
    return list(files.values())


def _list_required_artifacts(state: State) -> Iterator[tuple[str, str]]:
    """Yield digest and role of the artifacts that cannot be replaced."""
    finished = {name for name, branch in state.branches.items() if branch.finished_at_ms}
    for config, digest in state.index.champions.items():
        if config not in finished:
            yield digest, f"champion of {config}"
    for model in state.models.values():
        if model.kept:
            yield model.digest, f"kept model of {model.config}"
    used = project_versions.versions_in_use(state)
    for name, project in state.projects().items():
        yield project.selected, f"selected code of {name}"
        yield from (
            (version.digest, f"code of {name} in use") for version in project.versions if version.digest in used
        )


def _list_optional_artifacts(state: State) -> Iterator[tuple[str, str]]:
    """Yield digest and role of the artifacts that training can do without.

    Retention may delete these while the backup runs, so their absence must not make it fail.
    """
    for config, digest in state.index.champions.items():
        yield digest, f"champion of {config}"
    for config in state.configs():
        # Training starts from the newest model that is not weaker than the champion.
        if models := state.index.models.get(config):
            _, newest = next(reversed(models))
            yield newest, f"newest model of {config}"
        yield from ((digest, f"candidate of {config}") for digest in queries.candidate_digests(state, config))
        # A new champion is tested against the previous one, and rolled back if it loses.
        yield from (
            (digest, f"previous champion of {config}") for digest in queries.champion_history(state, config)[:2]
        )
        yield heuristics.selfplay_weights_digest(state, config), f"heuristic weights of {config}"
        yield from _list_training_state_artifacts(state, config)
    yield from ((digest, "player in a tournament or test") for digest in sorted(models_in_running_match_plans(state)))
    yield from ((digest, "model that an open item reads") for digest in state.index.readers if digest in state.models)
    for name, project in state.projects().items():
        yield project.before, f"previous code of {name}"


def _list_training_state_artifacts(state: State, config: str) -> Iterator[tuple[str, str]]:
    """Yield digest and role of the states from which a config's next training job and its new branches start."""
    if (continued := find_model_to_continue_training(state, config)) is not None:
        yield continued.state or "", f"training state of {config}"
        yield continued.digest, f"model of the training state of {config}"
    if (champion := state.models.get(queries.champion_digest(state, config))) is not None:
        yield champion.state or "", f"training state of the champion of {config}"


def download_artifacts_into_archive(
    client: Client, files: Sequence[BackupArtifact], archive: ArchiveWriter, scratch: Path
) -> BackupManifest:
    """Add the artifacts to an archive one at a time, each verified in the file `scratch` first.

    Raises OSError, and ClientError if the cluster cannot be reached or the token is refused.
    """
    included, missing = [], []
    for file in files:
        try:
            # A backup often runs on a voter, and writes to the disk of its Raft log.
            with open_paced(scratch) as download:
                client.run(stream_artifact(client.session, file.digest, download))
        except (NotFound, Refused, Unavailable) as error:
            missing.append(replace(file, error=str(error)))
        else:
            archive.add_artifact(file.digest, scratch)
            included.append(file)
            scratch.unlink()
    return BackupManifest(files=tuple(included), missing=tuple(missing))
