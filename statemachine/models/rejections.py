"""Ends the candidacy of a model, with a rejection or by skipping its gating match."""

from __future__ import annotations

from statemachine.feature_levels import EVENT_DETAILS
from statemachine.schema.models import Model, ModelStatus
from statemachine.txn import Txn
from statemachine.types import Evidence

#: A skipped model has the status `rejected`, which every release can read, but no verdict counts against it.
SKIPPED = Evidence(kind="skipped", note="skipped, because a newer model has overtaken it")


def was_skipped(model: Model) -> bool:
    return model.status is ModelStatus.REJECTED and model.evidence is not None and model.evidence.kind == SKIPPED.kind


def reject_candidate(txn: Txn, digest: str, evidence: Evidence) -> None:
    model = txn.models.require(digest)
    if model.status is ModelStatus.CANDIDATE:
        evidence_fields = {"evidence": evidence} if txn.cluster.supports(EVENT_DETAILS) else {}
        txn.models.change(digest, status=ModelStatus.REJECTED, **evidence_fields)
        event_fields = txn.event_details_if_supported(reason=evidence.note, games=str(evidence.games))
        txn.emit("CandidateRejected", digest, config=model.config, generation=str(model.generation), **event_fields)
