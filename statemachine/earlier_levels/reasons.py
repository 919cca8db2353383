"""Infers the reason code of a row from before feature level 6 from the words of its text."""

from __future__ import annotations

from statemachine.schema.peers import OWNER_HOURS_PREFIX, PREEMPTED, STOPPING
from statemachine.types import NotReadyCode, ReasonCode

_CANCELLATION_CODES = {
    "no node has one of its input files any more": ReasonCode.LOST_INPUT,
    "it might not start from the newest training state": ReasonCode.OUTDATED_INPUT,
    "its test is over": ReasonCode.TEST_ENDED,
    "the match plan has ended": ReasonCode.TEST_ENDED,
    "its openings lie beyond the end of the book": ReasonCode.BOOK_EXHAUSTED,
}
_NOT_READY_CODES = {
    STOPPING: NotReadyCode.STOPPING,
    PREEMPTED: NotReadyCode.PREEMPTED,
    OWNER_HOURS_PREFIX: NotReadyCode.OWNER_HOURS,
}


def infer_item_reason_code(reason: str) -> ReasonCode:
    return next((code for start, code in _CANCELLATION_CODES.items() if reason.startswith(start)), ReasonCode.OTHER)


def infer_test_reason_code(reason: str) -> ReasonCode:
    if reason.startswith("cancelled"):
        return ReasonCode.CANCELLED
    if reason.startswith("the opponent failed to play against itself"):
        return ReasonCode.CALIBRATION_FAILED
    return ReasonCode.BOOK_EXHAUSTED if "the opening book is exhausted" in reason else ReasonCode.OTHER


def infer_not_ready_code(not_ready: str) -> NotReadyCode:
    return next((code for start, code in _NOT_READY_CODES.items() if not_ready.startswith(start)), NotReadyCode.OTHER)
