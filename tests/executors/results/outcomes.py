"""Builders of the work items and exit records from which an outcome is determined."""

from __future__ import annotations

from executors.process.shim_client import ExitRecord
from statemachine.commands.work import AddWork
from statemachine.schema.work import Work, WorkStatus
from statemachine.settings.templates import Template

PLAIN = Template(argv=("p",))


def work(**params: str) -> Work:
    return Work(AddWork("w", "t", params=params), WorkStatus.RUNNING, 1, 0, 0)


def code(number: int, cause: str = "exited") -> ExitRecord:
    return ExitRecord(number, 0, cause)


def by_signal(number: int, cause: str = "exited", oom: bool = False) -> ExitRecord:
    return ExitRecord(0, number, cause, oom=oom)
