"""The API type for the division of machine time."""

from __future__ import annotations

from msgspec import Struct


class MachineTimeAccounts(Struct, frozen=True):
    """How the last ten minutes of the GPUs, or of the CPU slots of nodes without GPUs, were spent, in percent."""

    #: From the start of a program to its exit.
    programs: float
    #: From the assignment of a job to the start of its program: downloads and builds.
    inputs: float
    #: From the exit of a program to the end of its job.
    outputs: float
    #: The programs of jobs that failed, were lost or were replaced, and that left no checkpoint.
    discarded: float
    #: Drains and quarantines that no operator has requested.
    out_of_service: float
    #: The rest, including what an operator has paused or drained.
    idle: float
