"""The report of `doctor --test-gpus`.

Users attach the report to bugs, so it contains no settings, variables, host name or names of other processes.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

from msgspec import Struct

from executors.gpu_test.records import Comparison


class Verdict(StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    #: Nothing is known to be wrong with the GPU, but something that the test needs, such as free memory, was missing.
    NOT_TESTED = "not_tested"

    @classmethod
    def combine(cls, verdicts: Iterable[Verdict]) -> Verdict:
        """Return the worst verdict. Without any, nothing was tested."""
        present = set(verdicts)
        if cls.FAILED in present:
            return cls.FAILED
        return cls.PASSED if present == {cls.PASSED} else cls.NOT_TESTED


class StepReport(Struct, frozen=True):
    """One step on one GPU. The step `startup` is the `gpu` check of `doctor`."""

    name: str
    verdict: Verdict
    seconds: float | None = None
    peak_bytes: int | None = None
    comparisons: tuple[Comparison, ...] = ()
    error: str = ""
    traceback: str = ""
    fix: str = ""
    #: Why the step ran without CUDA graphs, if it did. Its results can still be correct.
    graph_failure: str = ""


class GpuReport(Struct, frozen=True):
    """One GPU. A value that could not be determined is empty or None."""

    uuid: str
    name: str
    verdict: Verdict
    capability: str
    memory_bytes: int
    compute_mode: str
    #: The memory that was in use before the test, and the number of processes that used the GPU.
    used_bytes: int | None
    other_processes: int | None
    cudnn: str
    inference_precision: str
    training_precision: str
    #: The network that the steps used, and the reason for this choice.
    network: str
    steps: list[StepReport]


class GpuTestReport(Struct, frozen=True):
    """The software of a machine and the results of its GPUs. A version that could not be determined is empty."""

    verdict: Verdict
    #: The reason why no GPU was found, if that is so.
    detail: str
    release: str
    os: str
    python: str
    torch: str
    #: The CUDA version that torch was built for, and the newest that the driver supports.
    torch_cuda: str
    driver_cuda: str
    driver: str
    seconds: float
    gpus: list[GpuReport]
