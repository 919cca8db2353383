"""Pins, reproduces, promotes and rolls back models."""

from __future__ import annotations

from executors.jobs.templates import derive_seed_from_id
from ringrift_cluster.operations.evaluation.players import (
    PlayerNameResolver,
    resolve_model,
)
from ringrift_cluster.operations.planning import Planner, Proposal, Sender
from ringrift_cluster.protocol.models import (
    Keeping,
    Promotion,
    Remade,
    Remaking,
    Rollback,
)
from ringrift_cluster.protocol.problems import Problem
from statemachine.commands.models import KeepModel, PromoteModel, ReproduceModel, RollbackModel
from statemachine.errors import Code
from statemachine.models import lineage
from statemachine.schema.models import Model
from statemachine.state import State
from statemachine.types import Evidence
from statemachine.work import project_versions


@Planner
def pin_or_unpin_model(request: Keeping, state: State) -> KeepModel:
    return KeepModel(
        model=resolve_model(state, request.model, request.config), keep=request.keep, reason=request.reason
    )


@Planner
def reproduce_model(request: Remaking, state: State, sender: Sender) -> Proposal[Remade]:
    model = state.models[resolve_model(state, request.model, request.config)]
    # Derive the suffix from the request ID so that a retried request gets the same work item ID.
    name = request.work_id or f"reproduction-{model.config}-g{model.generation}-{sender.request_id[-8:]}"
    seed = derive_seed_from_id(model.work)
    command = ReproduceModel(model=model.digest, work=name, seed=seed, candidate=request.candidate)
    notes = _describe_reproduction_differences(state, model)
    return Proposal(command, lambda outcome: Remade(name, outcome.result["status"], notes, outcome.index))


def _describe_reproduction_differences(state: State, model: Model) -> list[str]:
    """Return one message for each way in which retraining a model would differ from the original training job."""
    origin = lineage.find_training_job_of_model(state, model)
    if origin is None:
        return []
    work, job = origin
    name = work.spec.template
    template, setting = state.template(name), state.settings.get(f"template/{name}")
    notes = []
    if setting is not None and setting.at_ms > job.granted_at_ms:
        notes.append(f"template/{name} has changed since the original job; the current template will be used")
    if template is not None and not job.version and (version := project_versions.job_code_version(state, job)):
        notes.append(f"the job will use the code installed on its node; the original job used {version}")
    return notes


def build_champion_change(state: State, request: Promotion) -> PromoteModel | RollbackModel:
    model = PlayerNameResolver(state, request.config).resolve_model_digest(request.model)
    previous = request.previous or state.index.champions.get(request.config, "")
    if not isinstance(request, Rollback):
        evidence = Evidence(kind="operator", note=request.reason)
        return PromoteModel(config=request.config, model=model, previous=previous, evidence=evidence)
    if not previous:
        raise Problem(Code.NOT_FOUND, f"config {request.config!r} has no champion to roll back from")
    return RollbackModel(config=request.config, model=model, previous=previous, reason=request.reason)


def name_models_in_refusal(state: State, command: PromoteModel | RollbackModel, detail: str) -> str:
    """Replace the digests in the state machine's refusal of a command with generations."""
    digests = filter(None, (command.model, command.previous))
    for digest, name in PlayerNameResolver(state, command.config).build_display_names(digests).items():
        detail = detail.replace(digest, name).replace(digest[:12], name)
    return detail
