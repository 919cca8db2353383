"""Reads and writes the codes that stand beside the text of a reason. No other code decides from such a text."""

from __future__ import annotations

from msgspec.structs import asdict

from statemachine.commands.gauntlets import ConcludeGauntlet, ConcludeGauntlet2
from statemachine.commands.plans import AbandonPlan, EndPlan, EndPlan2
from statemachine.commands.work import CancelWork, CancelWork2
from statemachine.earlier_levels import reasons as earlier_reasons
from statemachine.feature_levels import REASON_CODES
from statemachine.schema.cluster import Cluster
from statemachine.schema.gauntlets import Gauntlet
from statemachine.schema.peers import Peer
from statemachine.schema.plans import Plan
from statemachine.schema.work import Work, WorkStatus
from statemachine.types import NotReadyCode, ReasonCode

_CommandWithReason = CancelWork | ConcludeGauntlet | EndPlan


def add_reason_code(command: _CommandWithReason, code: ReasonCode) -> _CommandWithReason:
    """Return the version of a command that stores a reason code."""
    if isinstance(command, CancelWork):
        return CancelWork2(**asdict(command), code=code)
    if isinstance(command, ConcludeGauntlet):
        return ConcludeGauntlet2(**asdict(command), code=code)
    return EndPlan2(**asdict(command), code=code)


def build_reason_code_field(cluster: Cluster, command: _CommandWithReason | AbandonPlan) -> dict[str, ReasonCode]:
    """Return the field that a transition writes beside the text of a command's reason."""
    if not cluster.supports(REASON_CODES):
        return {}
    if isinstance(command, CancelWork2 | ConcludeGauntlet2 | EndPlan2):
        return {"reason_code": command.code}
    return {"reason_code": ReasonCode.OTHER}


def get_item_reason_code(item: Work) -> ReasonCode:
    if item.reason_code:
        return item.reason_code
    is_cancelled = item.status is WorkStatus.CANCELLED
    return earlier_reasons.infer_item_reason_code(item.reason) if is_cancelled else ReasonCode.OTHER


def get_test_reason(test: Gauntlet | Plan) -> str:
    """Return the text that says why a test has ended."""
    if isinstance(test, Plan):
        return test.reason
    return test.evidence.note if test.evidence else ""


def get_test_reason_code(test: Gauntlet | Plan) -> ReasonCode:
    if test.status == "running":
        return ReasonCode.OTHER  # A test that was resumed still has the code with which it had ended.
    return test.reason_code or earlier_reasons.infer_test_reason_code(get_test_reason(test))


def get_not_ready_code(peer: Peer) -> NotReadyCode:
    if not peer.facts.not_ready:
        return NotReadyCode.OTHER
    return peer.not_ready_code or earlier_reasons.infer_not_ready_code(peer.facts.not_ready)
