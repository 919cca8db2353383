"""Reproduces a model by training it again with the same code version, template, parameters, inputs and seed.

This requires the work item that produced the model and that item's input files. Both are eventually deleted unless an
operator keeps the model. A reproduction does not affect the config's training pipeline, and the resulting model becomes
a candidate only on request.
"""

from __future__ import annotations

from collections import Counter

from msgspec.structs import asdict, replace

from statemachine.commands.models import KeepModel, ReproduceModel
from statemachine.commands.origins import Purpose
from statemachine.commands.work import AddWork, AddWork2
from statemachine.errors import Code, Refused
from statemachine.feature_levels import DEFAULT_TIME_LIMITS
from statemachine.models.lineage import find_jobs_that_produced_model, find_training_job_of_model
from statemachine.schema.models import Model
from statemachine.schema.work import Reproduces, Work
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.work import chains, project_versions
from statemachine.work import queue as work_queue
from statemachine.work.window import all_item_inputs

WORK_TYPE = "reproduction"
#: Maximum number of file names listed in an error message.
MAX_LISTED_FILES = 3
#: Leaves room in a work item ID for the number of a stage.
MAX_STEM_CHARS = 89


@handles(KeepModel)
def set_deletion_protection(txn: Txn, cmd: KeepModel) -> bool:
    """Protect a model, its work item and that item's inputs from deletion, or remove the protection.

    Return False if nothing changes.
    """
    model = txn.models.require(cmd.model)
    if bool(model.kept) == cmd.keep:
        return False
    if cmd.keep and cmd.model not in txn.artifacts.rows:
        raise Refused(Code.CONFLICT, f"cannot keep model {cmd.model[:12]}: its file has already been deleted")
    txn.models.change(cmd.model, kept=cmd.keep)
    for item, job in find_jobs_that_produced_model(txn.state, model):
        # One work item may have produced several models.
        retained = Counter(item.kept or ())
        needed = Counter((cmd.model, job.version) if job.version else (cmd.model,))
        if cmd.keep:
            retained += needed
        else:
            retained -= needed
        txn.work.change(item.work, kept=tuple(retained.elements()))
    txn.emit("ModelKept" if cmd.keep else "ModelReleased", cmd.model, config=model.config, reason=cmd.reason)
    return True


def explain_why_not_reproducible(state: State, model: Model) -> str:
    """Explain why a model cannot be reproduced, or return "" if everything required still exists."""
    producer = find_training_job_of_model(state, model)
    if producer is None:
        if not model.work:
            return "it was not produced by a work item in this cluster"
        return f"the work item {model.work!r} that produced it has been deleted"
    item, job = producer
    if item.expired_inputs:
        return "its games have been deleted, and their list has expired"
    spec, version = item.spec, job.version
    inputs = all_item_inputs(state.artifacts, item)
    deleted_inputs = [source.name for source in inputs if source.digest not in state.artifacts]
    if deleted_inputs:
        more = f" and {len(deleted_inputs) - MAX_LISTED_FILES} more" if len(deleted_inputs) > MAX_LISTED_FILES else ""
        return f"inputs have been deleted (out of {len(inputs)}): {', '.join(deleted_inputs[:MAX_LISTED_FILES])}{more}"
    if version and project_versions.find_project_version_of_job(state, state.template(spec.template), version) is None:
        return f"code version {version[:12]} is no longer available for template/{spec.template}"
    return ""


@handles(ReproduceModel)
def queue_reproduction(txn: Txn, cmd: ReproduceModel) -> dict[str, object]:
    """Queue a work item that repeats a model's training job."""
    model = txn.models.require(cmd.model)
    if reason := explain_why_not_reproducible(txn.state, model):
        raise Refused(Code.CONFLICT, f"model {cmd.model[:12]} cannot be reproduced: {reason}")
    producers = find_jobs_that_produced_model(txn.state, model)
    # The last stage has the requested ID, because it produces the model.
    names = [*(f"{cmd.work[:MAX_STEM_CHARS]}-stage{number}" for number in range(1, len(producers))), cmd.work]
    origin = txn.build_origin(Purpose.REPRODUCTION)
    response: dict[str, object] = {}
    for number, (item, job) in enumerate(producers):
        params = {"seed": str(cmd.seed), **item.spec.params}
        if number + 1 < len(names):
            params[chains.NEXT_ITEM] = names[number + 1]
        spec = replace(item.spec, work=names[number], work_type=WORK_TYPE, params=params, depends_on=(), unique="")
        # A stored limit counts as chosen, and would fail a training that has needed several runs.
        if not (item.progress and txn.cluster.supports(DEFAULT_TIME_LIMITS)):
            spec = replace(spec, timeout_ms=job.timeout_ms)
        if number == 0:
            response = work_queue.add_work_item(txn, spec, window=item.window, origin=origin)
        else:
            later_stage = _build_post_training_work_item(spec, item, names[0], names[number - 1])
            response = work_queue.add_item_with_dependency_inputs(txn, later_stage, origin=origin)
        if "repeat" not in response:
            txn.work.change(spec.work, reproduces=Reproduces(cmd.model, job.version or "", cmd.candidate))
    return response


def _build_post_training_work_item(spec: AddWork, original: Work, training: str, previous: str) -> AddWork2:
    """Return the item of a stage after training, which reads the outputs of the reproduction's previous stage."""
    takes = tuple(replace(take, work=previous) for take in original.takes or ())
    params = {**spec.params, chains.TRAINING_ITEM: training}
    return AddWork2(**asdict(replace(spec, params=params, inputs=(), depends_on=(previous,))), takes=takes)
