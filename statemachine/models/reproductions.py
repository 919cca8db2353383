"""Reproduces a model by training it again with the same code version, template, parameters, inputs and seed.

This requires the work item that produced the model and that item's input files. Both are eventually deleted unless an
operator keeps the model. A reproduction does not affect the config's training pipeline, and the resulting model becomes
a candidate only on request.
"""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from statemachine.commands.models import KeepModel, ReproduceModel
from statemachine.errors import Code, Refused
from statemachine.models.lineage import find_producer
from statemachine.schema.models import Model
from statemachine.schema.work import Reproduces
from statemachine.state import State, Txn
from statemachine.work import project_versions
from statemachine.work import queue as work_queue
from statemachine.work.window import all_item_inputs

WORK_TYPE = "reproduction"
#: Maximum number of file names listed in an error message.
MAX_LISTED_FILES = 3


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
    if (producer := find_producer(txn.state, model)) is not None:
        item, job = producer
        # One work item may have produced several models.
        retained = Counter(item.kept or ())
        needed = Counter((cmd.model, job.version) if job.version else (cmd.model,))
        txn.work.change(item.work, kept=tuple((retained + needed if cmd.keep else retained - needed).elements()))
    txn.emit("ModelKept" if cmd.keep else "ModelReleased", cmd.model, config=model.config, reason=cmd.reason)
    return True


def reproduction_obstacle(state: State, model: Model) -> str:
    """Explain why a model cannot be reproduced, or return "" if everything required still exists."""
    producer = find_producer(state, model)
    if producer is None:
        if not model.work:
            return "it was not produced by a work item in this cluster"
        return f"the work item {model.work!r} that produced it has been deleted"
    spec, version = producer[0].spec, producer[1].version
    inputs = all_item_inputs(state.artifacts, producer[0])
    deleted_inputs = [i.name for i in inputs if i.digest not in state.artifacts]
    if deleted_inputs:
        more = f" and {len(deleted_inputs) - MAX_LISTED_FILES} more" if len(deleted_inputs) > MAX_LISTED_FILES else ""
        return f"inputs have been deleted (out of {len(inputs)}): {', '.join(deleted_inputs[:MAX_LISTED_FILES])}{more}"
    if version and project_versions.job_version_record(state, state.template(spec.template), version) is None:
        return f"code version {version[:12]} is no longer available for template/{spec.template}"
    return ""


def queue_reproduction(txn: Txn, cmd: ReproduceModel) -> dict[str, object]:
    """Queue a work item that repeats a model's training job."""
    model = txn.models.require(cmd.model)
    if reason := reproduction_obstacle(txn.state, model):
        raise Refused(Code.CONFLICT, f"model {cmd.model[:12]} cannot be reproduced: {reason}")
    producer = find_producer(txn.state, model)
    assert producer is not None
    spec, job = producer[0].spec, producer[1]
    new_spec = replace(
        spec,
        work=cmd.work,
        work_type=WORK_TYPE,
        params={"seed": str(cmd.seed), **spec.params},
        depends_on=(),
        timeout_ms=job.timeout_ms,
        unique="",
    )
    response = work_queue.add(txn, new_spec, window=producer[0].window)
    if "repeat" not in response:
        txn.work.change(cmd.work, reproduces=Reproduces(cmd.model, job.version or "", cmd.candidate))
    return response
