"""Simulated CUDA for other processes: programs, torchrun's workers, and the jobs of a node.

The simulator replaces parts of torch for the life of a process, so it never runs in pytest's own process. A process
gets it through PYTHONPATH, which a job therefore must not replace.
"""

from __future__ import annotations

import json
import os
from dataclasses import dataclass
from pathlib import Path

from tests.support.gpu_cards import MIB, Card, format_card_uuid, simulate_gpu_machine


@dataclass(frozen=True)
class CudaUsage:
    """The use of simulated GPUs by a process that has exited."""

    command: list[str]
    #: The UUIDs of the GPUs on which the process had a context.
    gpus: list[str]
    peak_bytes: int
    #: The number of operators that ran on a GPU or were captured.
    operators: int = 0
    #: The number of CUDA graphs that the host launched, and of the operators that ran in them.
    replays: int = 0
    replayed_operators: int = 0
    #: The number of times that the host waited for a GPU.
    host_waits: int = 0
    #: The number of NCCL operations.
    collectives: int = 0


def build_cuda_environment(directory: Path, *cards: Card, machine: int = 0) -> dict[str, str]:
    """Return the variables that give a program these cards, as a job gets them. State is kept in `directory`."""
    uuids = [format_card_uuid(index, machine) for index in range(len(cards))]
    return _build_simulator_variables(directory, cards, machine) | {"CUDA_VISIBLE_DEVICES": ",".join(uuids)}


def simulate_cuda_machine(directory: Path, *cards: Card, machine: int = 0) -> dict[str, str]:
    """Return the variables that give a node or a command these cards, both in NVML and in the torch of its jobs."""
    nvml_variables = simulate_gpu_machine(directory, *cards, machine=machine)
    # Without CUDA_VISIBLE_DEVICES, the built-in programs look for a GPU only if this library can be loaded.
    driver_library = directory / "libcuda.so.1"
    if not driver_library.exists():
        driver_library.symlink_to("libnvidia-ml.so.1")
    return nvml_variables | _build_simulator_variables(directory, cards, machine)


def read_cuda_usage(directory: Path) -> list[CudaUsage]:
    """Return a record for each process that used a GPU and has exited without being killed."""
    path = directory / "usage.jsonl"
    lines = path.read_text().splitlines() if path.exists() else []
    return [CudaUsage(**json.loads(line)) for line in lines]


def _build_simulator_variables(directory: Path, cards: tuple[Card, ...], machine: int) -> dict[str, str]:
    directory.mkdir(parents=True, exist_ok=True)
    gpus = [_describe_gpu(card, format_card_uuid(index, machine)) for index, card in enumerate(cards)]
    search_path = [str(Path(__file__).resolve().parent), os.environ.get("PYTHONPATH")]
    return {
        "PYTHONPATH": os.pathsep.join(filter(None, search_path)),
        "SIMULATED_CUDA_GPUS": json.dumps(gpus),
        "SIMULATED_CUDA_DIRECTORY": str(directory),
    }


def _describe_gpu(card: Card, uuid: str) -> dict[str, object]:
    reclaimable_mib = card.unlisted_mib if card.kernel_managed else 0
    return {
        "uuid": uuid,
        "name": card.name,
        # CUDA's total, unlike NVML's, excludes the driver's reservation.
        "memory_bytes": (card.total_mib - card.reserved_mib) * MIB,
        "available_bytes": (card.free_mib + reclaimable_mib) * MIB,
        "capability": card.capability,
        "compute_mode": card.compute_mode.name,
    }
