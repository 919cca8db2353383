"""The type in which the code that decides says what is wrong or waits. Every view is built from this type.

The command line imports this module, so it must not import the state machine.
"""

from __future__ import annotations

from enum import StrEnum, auto

from msgspec import Struct


class Severity(StrEnum):
    OK = auto()
    #: The subject could not be examined.
    SKIPPED = auto()
    WARNING = auto()
    #: The subject has stopped working, or is about to.
    FAILED = auto()


class Wait(StrEnum):
    """The codes of a pipeline stage that does not act. Each names the event that ends the wait."""

    #: No event is expected, because the config is paused or has reached its goal.
    NOTHING = auto()
    #: The stage that is the condition's `subject` delivers its result.
    STAGE = auto()
    #: The item `work` finishes.
    WORK = auto()
    #: A routine delay ends.
    TURN = auto()
    #: The leader proposes the commands that the controller has returned.
    LEADER = auto()
    #: The delay after a failure ends.
    RETRY = auto()
    #: An unreachable node returns, or its job is requeued.
    NODE = auto()
    #: A person follows the remedy.
    PERSON = auto()


class Condition(Struct, frozen=True):
    """Something that is wrong or waits. The texts are clauses for people, and decisions use the other fields.

    A condition is never stored or sent, so a new field or code needs no feature level.
    """

    code: str
    #: What is wrong. The text names its subject.
    cause: str
    #: What a person can do.
    remedy: str = ""
    #: The evidence for the cause. It may quote a program's output, and therefore must not reach the webhook.
    detail: str = ""
    #: The name of the affected node, config or other object, or of the awaited stage.
    subject: str = ""
    #: The work item that has failed or is awaited.
    work: str = ""
    severity: Severity = Severity.WARNING

    @property
    def is_fault(self) -> bool:
        """Whether this is a wait that a healthy pipeline never has."""
        return self.code in (Wait.RETRY, Wait.NODE, Wait.PERSON)

    @property
    def sentence(self) -> str:
        """The text `CAUSE: DETAIL; REMEDY`. Further lines of the detail come last, because most views show one line."""
        summary, line_break, output = self.detail.partition("\n")
        statement = f"{self.cause}: {summary}" if summary else self.cause
        return join_clauses(statement, self.remedy) + line_break + output


def join_clauses(*clauses: str) -> str:
    """Join the clauses that are not empty."""
    return "; ".join(filter(None, clauses))
