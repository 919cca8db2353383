"""API types for the checks of `ringrift-node doctor`."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from msgspec import Struct

from ringrift_cluster.protocol.writes import Post, Write
from statemachine.conditions import Condition
from statemachine.errors import Code
from statemachine.types import Id, Scope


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


class DoctorRequest(Write[DoctorReport], frozen=True):
    """Check a node's Python interpreter, job startup, GPUs, disk, clock and connections to the voters.

    The response status is 200 even if a check fails; see the `healthy` field. Testing torch can take minutes, during
    which the node sends blank lines before the JSON document. An SSH host is checked by its gateway node.
    """

    route = Post(
        "/admin/doctor", Scope.ADMIN, "admin", example={"node_id": "gpu-1"}, errors=("unreachable", Code.NOT_FOUND)
    )

    #: A node or an SSH host. Default: the node that receives the request.
    node_id: Id | None = None
