"""Making a model again: with the same version of the code, template, parameters, inputs and seed.

What that needs is the item that made the model and the files that it read. They are deleted in time, unless somebody
keeps the model. The training counts for nothing in the loop of its config, and its model is a candidate only if asked.
"""

from __future__ import annotations

from collections import Counter

from msgspec.structs import replace

from statemachine.commands.models import KeepModel, ReproduceModel
from statemachine.errors import Code, Refused
from statemachine.models.lineage import maker_of
from statemachine.schema.models import Model
from statemachine.schema.work import Reproduces
from statemachine.state import State, Txn
from statemachine.work import project_versions
from statemachine.work import queue as work_queue
from statemachine.work.window import inputs_of

WORK_TYPE = "reproduction"
#: files that one sentence names
MAX_NAMED = 3


def keep(txn: Txn, cmd: KeepModel) -> bool:
    """Keep a model, its item and the files that this read, or no longer; false when nothing changes."""
    model = txn.models.require(cmd.model)
    if bool(model.kept) == cmd.keep:
        return False
    if cmd.keep and cmd.model not in txn.artifacts.rows:
        raise Refused(Code.CONFLICT, f"the file of model {cmd.model[:12]} was forgotten; there is nothing to keep")
    txn.models.change(cmd.model, kept=cmd.keep)
    if (made := maker_of(txn.state, model)) is not None:
        item, job = made
        # One item may have made several models.
        others = Counter(item.kept or ())
        needed = Counter((cmd.model, job.version) if job.version else (cmd.model,))
        txn.work.change(item.work, kept=tuple((others + needed if cmd.keep else others - needed).elements()))
    txn.emit("ModelKept" if cmd.keep else "ModelReleased", cmd.model, config=model.config, reason=cmd.reason)
    return True


def missing(state: State, model: Model) -> str:
    """What making a model again needs and is deleted; empty when all is there."""
    made = maker_of(state, model)
    if made is None:
        return f"the item {model.work!r} that made it is deleted" if model.work else "no item of this cluster made it"
    spec, version = made[0].spec, made[1].version
    inputs = inputs_of(state.artifacts, made[0])
    gone = [i.name for i in inputs if i.digest not in state.artifacts]
    if gone:
        more = f" and {len(gone) - MAX_NAMED} more" if len(gone) > MAX_NAMED else ""
        return f"of its {len(inputs)} inputs these are deleted: {', '.join(gone[:MAX_NAMED])}{more}"
    if version and project_versions.of_job(state, state.template(spec.template), version) is None:
        return f"template/{spec.template} no longer has version {version[:12]} of the code"
    return ""


def reproduce(txn: Txn, cmd: ReproduceModel) -> dict[str, object]:
    """Queue the training of a model again."""
    model = txn.models.require(cmd.model)
    if reason := missing(txn.state, model):
        raise Refused(Code.CONFLICT, f"model {cmd.model[:12]} cannot be made again: {reason}")
    made = maker_of(txn.state, model)
    assert made is not None
    spec, job = made[0].spec, made[1]
    again = replace(
        spec,
        work=cmd.work,
        work_type=WORK_TYPE,
        params={"seed": str(cmd.seed), **spec.params},
        depends_on=(),
        timeout_ms=job.timeout_ms,
        unique="",
    )
    answer = work_queue.add(txn, again, window=made[0].window)
    if "repeat" not in answer:
        txn.work.change(cmd.work, reproduces=Reproduces(cmd.model, job.version or "", cmd.candidate))
    return answer
