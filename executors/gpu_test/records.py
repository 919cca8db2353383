"""The records that a GPU test process appends to a file, so that they survive a crash or a timeout."""

from __future__ import annotations

from pathlib import Path

import msgspec
from msgspec import Struct

#: In the order in which they run.
STEP_NAMES = ("inference", "selfplay", "training", "evaluation")


class Comparison(Struct, frozen=True):
    """The difference between a result on a GPU and on the CPU."""

    name: str
    #: None if the GPU's result contains NaN or infinite values.
    difference: float | None
    tolerance: float
    passed: bool
    #: The results themselves, if they are single numbers.
    cpu_value: float | None = None
    gpu_value: float | None = None


class DeviceRecord(Struct, frozen=True, tag="device"):
    """How torch computes on a GPU, and which network the steps use."""

    cudnn: str
    inference_precision: str
    training_precision: str
    network: str = ""


class StepRecord(Struct, frozen=True, tag="step"):
    """The outcome of one step on a GPU."""

    name: str
    seconds: float
    #: The most memory that torch reserved on the GPU.
    peak_bytes: int = 0
    comparisons: tuple[Comparison, ...] = ()
    error: str = ""
    traceback: str = ""
    #: Why the step ran without CUDA graphs, if it did.
    graph_failure: str = ""


Record = DeviceRecord | StepRecord


def append_record(path: Path, record: Record) -> None:
    with path.open("ab") as file:
        file.write(msgspec.json.encode(record) + b"\n")


def read_records(path: Path) -> list[Record]:
    """Return the complete records of a file, which is missing if the process wrote none."""
    *complete_lines, _ = (path.read_bytes() if path.exists() else b"").split(b"\n")
    decoder = msgspec.json.Decoder(Record)
    return [decoder.decode(line) for line in complete_lines]
