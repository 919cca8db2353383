"""Decides which artifacts have expired, based only on the cluster state. See docs/reference/storage.md."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from msgspec import UNSET

from statemachine import queries
from statemachine.artifacts import old_files
from statemachine.artifacts.loss_files import is_loss_file_kind
from statemachine.artifacts.needs import FileNeeds
from statemachine.commands import Command
from statemachine.commands.artifacts import ForgetArtifact
from statemachine.commands.deletions import PurgeConfig, PurgeSweep
from statemachine.commands.origins import LOOP_PURPOSES, Purpose
from statemachine.deletion.resources import list_configs_being_purged
from statemachine.deletion.sweeps import list_sweeps_being_purged
from statemachine.feature_levels import OUTPUT_EXPIRY
from statemachine.origins import get_artifact_origin
from statemachine.schema.artifacts import HEURISTIC, LOSS_CURVES, RECORDS, TRAINING_STATE, Artifact
from statemachine.state import State
from statemachine.work import chains, checkpoints
from statemachine.work.project_versions import PROJECT

#: Maximum number of artifacts that expire in one pass.
MAX_EXPIRED = 50
#: The number of recent loss files per config. It covers the 200 runs that `losses` can list, and their retries.
MAX_LOSS_FILES = 500
#: Artifact kinds with their own retention rules. They never expire as intermediate outputs or by-products.
KINDS_WITH_OWN_RULES = frozenset({"games", "model", PROJECT, HEURISTIC, TRAINING_STATE})

#: The purposes of the work items whose intermediate outputs and by-products expire.
_EXPIRING_PURPOSES = LOOP_PURPOSES | {Purpose.AUDIT, Purpose.CALIBRATION}

#: The digest of an artifact and the reason why it has expired.
Expiry = tuple[str, str]


def expire_artifacts(state: State) -> list[Command]:
    """Remove the next expired artifacts from the registry. The nodes that store them then delete their copies.

    This also completes the deletion of a large config or sweep, in case the node that accepted the request has failed.
    """
    expired = islice(find_expired_artifacts(state), MAX_EXPIRED)
    commands: list[Command] = [ForgetArtifact(digest, reason) for digest, reason in expired]
    commands += [PurgeConfig(config) for config in list_configs_being_purged(state)[:1]]
    commands += [PurgeSweep(sweep) for sweep in list_sweeps_being_purged(state)[:1]]
    return commands


def find_expired_artifacts(state: State) -> Iterator[Expiry]:
    """Yield every artifact that has expired.

    An artifact expires only if a retention rule covers it and nothing needs it. No rule covers user uploads (except
    code), the outputs of user-submitted work items (except games, models, records and loss curves), or the
    checkpoints of unfinished work items.
    """
    needs = FileNeeds(state)
    for digest, reason in _find_artifacts_past_lifetime(state, needs):
        if old_files.may_expire(state, needs, state.artifacts[digest]):
            yield digest, reason


def _find_artifacts_past_lifetime(state: State, needs: FileNeeds) -> Iterator[Expiry]:
    cutoff_ms = state.now_ms - state.retention.work_ms
    yield from old_files.find_old_files_beyond_limits(state, needs)
    for key in old_files.iter_configs_whose_files_expire(state):
        yield from _find_expired_reproductions(state, key)
    yield from _omit_permanent_outputs(state, _find_expired_training_states(state))
    for (kind, key), files in state.index.artifacts.items():
        if kind == PROJECT:
            for _, digest in files:
                if state.artifacts[digest].created_at_ms < cutoff_ms:
                    yield digest, "no project lists this code version any more"
        elif is_loss_file_kind(state, kind):
            yield from _find_expired_loss_files(state, key)
        elif kind not in KINDS_WITH_OWN_RULES and key:
            yield from _omit_permanent_outputs(state, _find_expired_pipeline_outputs(state, kind, key))


def _omit_permanent_outputs(state: State, expiries: Iterator[Expiry]) -> Iterator[Expiry]:
    """Omit the outputs from a time when outputs did not expire, because an upgrade must not delete them."""
    upgrade = state.find_upgrade_to(OUTPUT_EXPIRY)
    return (expiry for expiry in expiries if upgrade is None or state.artifacts[expiry[0]].seq > upgrade.seq)


def _find_expired_reproductions(state: State, key: str) -> Iterator[Expiry]:
    for _, digest in state.index.artifacts.get(("model", key), ()):
        if digest not in state.models and state.artifacts[digest].job not in state.jobs:
            yield digest, "the work item that reproduced this model has been deleted"


def _find_expired_training_states(state: State) -> Iterator[Expiry]:
    """Yield the training states of the pipeline, which are kept only while they are needed.

    A state that belongs to no model yet may still get one from a stage after training, as long as its job exists.
    """
    for key in [key for kind, key in state.index.artifacts if kind == TRAINING_STATE]:
        states_of_models = state.index.model_states.get(key, {})
        for _, digest in state.index.artifacts[TRAINING_STATE, key]:
            job = state.artifacts[digest].job
            if not job or _is_output_of_request(state.artifacts[digest]):
                continue
            if digest in states_of_models or job not in state.jobs:
                yield digest, "newer training state has superseded this one"


def _find_expired_loss_files(state: State, key: str) -> Iterator[Expiry]:
    """Yield the loss files of deleted or old jobs, except for the last attempt at each model whose file is retained."""
    models = (state.models.get(digest) for _, digest in state.index.artifacts.get(("model", key), ()))
    # The ID of a deleted item can be used again, so a model's curves are the last ones that precede the model.
    model_seqs: dict[str, list[int]] = {}
    for model in filter(None, models):
        model_seqs.setdefault(model.work, []).append(model.seq)
    for newer_count, (_, digest) in enumerate(reversed(state.index.artifacts[LOSS_CURVES, key])):
        file = state.artifacts[digest]
        if not file.holders and not old_files.may_lost_files_return(state):
            yield digest, "no copy of these loss curves remains"  # The row would fail every backup.
        elif any(seq > file.seq for seq in model_seqs.get(file.name, ())):
            model_seqs[file.name] = [seq for seq in model_seqs[file.name] if seq < file.seq]
        elif file.job not in state.jobs:
            yield digest, "the job that reported these loss curves has been deleted"
        elif newer_count >= MAX_LOSS_FILES:
            yield digest, f"beyond the limit of {MAX_LOSS_FILES} files of loss curves"


def _is_output_of_request(file: Artifact) -> bool:
    return file.origin is not UNSET and file.origin.purpose is Purpose.REQUEST


def _find_expired_pipeline_outputs(state: State, kind: str, key: str) -> Iterator[Expiry]:
    """Yield the expired outputs that one stage passes to the next, and by-products of other pipeline jobs."""
    artifacts, jobs = state.artifacts, state.jobs
    model_jobs = {artifacts[digest].job for _, digest in state.index.artifacts.get(("model", key), ())}
    contenders = (queries.champion_digest(state, key), *queries.candidate_digests(state, key))
    training_items = {state.models[digest].work for digest in contenders if digest}
    newest_jobs: dict[str, str] = {}
    for _, digest in reversed(state.index.artifacts[kind, key]):
        job = artifacts[digest].job
        if digest in state.models:
            continue
        if kind == RECORDS and job and job not in jobs:
            yield digest, "the work item that produced these records has been deleted"
            continue
        origin = get_artifact_origin(artifacts[digest])
        # A recovered file has no job, so that it stays although its item is gone.
        if not job or origin.purpose not in _EXPIRING_PURPOSES:
            continue
        if checkpoints.is_deletable_checkpoint(state, artifacts[digest]):
            continue  # A checkpoint is not the newest output of its stage.
        work = state.work.get(jobs[job].work) if job in jobs else None
        is_by_product = not origin.stage and (work is None or not chains.has_later_stage(state, work))
        if is_by_product:
            if job not in jobs and job not in model_jobs:
                yield digest, "the work item that produced this by-product has been deleted"
            continue
        # Recent outputs are kept for `work retry`, `models pin` and `models reproduce`, as long as their work items
        # exist, because these commands need both.
        is_newest = newest_jobs.setdefault(origin.stage, job) == job
        is_recent = is_newest or origin.group in training_items
        if job not in jobs or not is_recent:
            yield digest, "no training job needs this intermediate output any more"
