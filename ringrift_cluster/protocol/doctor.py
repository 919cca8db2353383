"""The checks of `ringrift-node doctor`."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from msgspec import Struct

from statemachine.types import Id


class DoctorRequest(Struct, frozen=True, forbid_unknown_fields=True):
    #: a node or an SSH host; the node that receives the request when left out
    node_id: Id | None = None


class CheckStatus(StrEnum):
    OK = "ok"
    #: the node works, but something deserves attention
    WARNING = "warning"
    FAILED = "failed"
    #: the check does not apply to this machine, or depends on one that failed
    SKIPPED = "skipped"


class DoctorCheck(Struct, frozen=True):
    """One finding. A check can have several, such as one for each voter."""

    #: interpreter, job, gpu, disk, filesystem, clock or voters
    name: str
    status: CheckStatus
    detail: str
    #: what to do; present for every warning and failure
    fix: str = ""


class DoctorReport(Struct, frozen=True):
    node_id: str
    #: true if no check failed; warnings do not count
    healthy: bool
    checks: list[DoctorCheck]

    @classmethod
    def of(cls, node_id: str, checks: Iterable[DoctorCheck]) -> DoctorReport:
        """Build the report for these findings."""
        listed = list(checks)
        return cls(node_id, all(check.status is not CheckStatus.FAILED for check in listed), listed)
