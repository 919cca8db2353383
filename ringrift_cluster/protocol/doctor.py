"""API types for the checks of `ringrift-node doctor`."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from msgspec import Struct

from statemachine.conditions import Condition
from statemachine.types import Id


class DoctorRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to run diagnostic checks on a machine."""

    #: A node or an SSH host. Default: the node that receives the request.
    node_id: Id | None = None


class CheckStatus(StrEnum):
    """The result of a diagnostic check."""

    OK = "ok"
    #: The node works, but something needs attention.
    WARNING = "warning"
    FAILED = "failed"
    #: The check does not apply to this machine, or depends on a check that failed.
    SKIPPED = "skipped"


class DoctorCheck(Struct, frozen=True):
    """One finding of a diagnostic check. A check can have several findings, such as one per voter."""

    #: One of: interpreter, job, gpu, shm, disk, filesystem, certificate, clock, voters, cluster.
    name: str
    status: CheckStatus
    #: A description of the finding.
    detail: str
    #: The recommended fix. Present for every warning and failure.
    fix: str = ""

    @classmethod
    def from_condition(cls, condition: Condition) -> DoctorCheck:
        return cls(condition.code, CheckStatus(condition.severity), condition.cause, condition.remedy)


class DoctorReport(Struct, frozen=True):
    """The results of the diagnostic checks of one machine."""

    node_id: str
    #: True if no check failed. Warnings are ignored.
    healthy: bool
    checks: list[DoctorCheck]

    @classmethod
    def from_checks(cls, node_id: str, checks: Iterable[DoctorCheck]) -> DoctorReport:
        """Build the report for these findings."""
        findings = list(checks)
        return cls(node_id, all(check.status is not CheckStatus.FAILED for check in findings), findings)
