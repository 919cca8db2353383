"""Samples the load of a GPU and of the processors in the background."""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from statistics import fmean
from typing import NamedTuple

import psutil
import pynvml

INTERVAL_S = 0.2


class Sample(NamedTuple):
    at_s: float
    #: The part of the time in which any kernel ran, as `nvidia-smi` reports it.
    gpu_percent: int
    #: The whole card's memory, which includes the CUDA contexts.
    used_bytes: int
    cpu_percent: float


@contextmanager
def sample_gpu(index: int) -> Iterator[list[Sample]]:
    """Yield a list that grows until the block ends. The first sample precedes the block."""
    handle, is_finished, started_s = pynvml.nvmlDeviceGetHandleByIndex(index), threading.Event(), time.monotonic()

    def take_sample() -> Sample:
        load, memory = pynvml.nvmlDeviceGetUtilizationRates(handle), pynvml.nvmlDeviceGetMemoryInfo(handle)
        return Sample(time.monotonic() - started_s, load.gpu, memory.used, psutil.cpu_percent())

    def take_samples() -> None:
        while not is_finished.wait(INTERVAL_S):
            samples.append(take_sample())

    samples = [take_sample()]
    thread = threading.Thread(target=take_samples)
    thread.start()
    try:
        yield samples
    finally:
        is_finished.set()
        thread.join()


def format_load(samples: Sequence[Sample], from_s: float = 0, to_s: float = float("inf")) -> str:
    selected = [sample for sample in samples if from_s <= sample.at_s <= to_s] or samples[-1:]
    gpu_percent, cpu_percent = fmean(s.gpu_percent for s in selected), fmean(s.cpu_percent for s in selected)
    return f"GPU {gpu_percent:.0f}% busy, CPUs {cpu_percent:.0f}%"


def format_peak_memory(samples: Sequence[Sample]) -> str:
    return f"{(max(sample.used_bytes for sample in samples) - samples[0].used_bytes) >> 20:,} MiB of GPU memory"
