"""Command results, and the exceptions raised by transitions.

    Result
     |- Done(value)               the command took effect, now or in an earlier identical command
     '- Rejected(code, detail)    the command changed nothing

A transition raises `Refused`, which `StateMachine.apply` converts to `Rejected`. `Halt` is the only one of these
exceptions that propagates from `apply`, and it terminates the process.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Any

from msgspec import MsgspecError, Struct

#: The exceptions that decoding untrusted bytes can raise: wrong structure, invalid UTF-8, or excessive nesting.
UNDECODABLE = (MsgspecError, UnicodeDecodeError, RecursionError)


class Code(StrEnum):
    """Stable error codes of rejected commands. Clients match on the code, not on the human-readable message."""

    #: The record does not exist, or was deleted after its retention period.
    NOT_FOUND = "not_found"
    #: The record exists with different content, or the requested resource is in use.
    CONFLICT = "conflict"
    #: The report has an outdated fencing token.
    STALE_FENCE = "stale_fence"
    #: The report comes from a node process that has been replaced by a newer process.
    STALE_INCARNATION = "stale_incarnation"
    #: The record cannot change from its current state to the requested state.
    ILLEGAL_TRANSITION = "illegal_transition"
    #: A value is out of range or inconsistent with other values.
    INVALID = "invalid"
    #: A limit on the number of records has been reached. Wait, or raise the limit in the settings.
    LIMIT = "limit_exceeded"
    #: The request has expired, according to the cluster clock.
    EXPIRED = "request_expired"
    #: The cluster is paused.
    PAUSED = "paused"
    #: The node cannot run this work item now.
    INELIGIBLE = "ineligible"
    #: The evidence is missing, covers too few games, or does not match the recorded results.
    EVIDENCE = "insufficient_evidence"
    #: The transition failed because of a bug. Nothing was written, and every replica failed in the same way.
    INTERNAL = "internal_error"


class Done(Struct, frozen=True, tag="done", gc=False):
    """The command took effect. `value` is plain data (strings, integers, lists and maps)."""

    value: Any = None


class Rejected(Struct, frozen=True, tag="rejected", gc=False):
    """The command changed nothing. `detail` is an error message that identifies the affected resource."""

    code: str
    detail: str


Result = Done | Rejected


class Refused(Exception):  # noqa: N818 - a refusal is a regular result, not an error
    """Raised inside a transition to roll back its writes and return `Rejected`."""

    def __init__(self, code: Code, detail: str) -> None:
        super().__init__(detail)
        self.code = code
        self.detail = detail


class Halt(Exception):  # noqa: N818
    """This replica must stop, because it cannot read an entry or its state is inconsistent with the log."""
