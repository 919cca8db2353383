"""Rates the relative power of GPUs from a table of known models, or from their memory size if they are not listed.

The table covers the GPUs that were on sale when it was written. An unlisted GPU is assumed to be newer, and is rated by
its memory as if it belonged to the latest generation. Names are matched by whole words, so an RTX A1000 does not match
A100.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import lru_cache

from statemachine.schema.peers import Peer
from statemachine.types import Gpu

GIB = 1 << 30

#: Words in the GPU name that the driver reports, and the GPU's rating. The first match wins. A rating approximates FP16
#: tensor TFLOPS (sparse if supported), reduced for GPUs that are limited by memory bandwidth.
GPU_POWER: tuple[tuple[str, int], ...] = (
    # Data center GPUs
    ("GB300", 5000),
    ("B300", 5000),
    ("GB200", 4800),
    ("B200", 4500),
    ("B100", 3500),
    ("GH200", 2000),
    ("H200", 2500),
    ("H100", 2000),
    ("H800", 1900),
    ("H20", 300),
    ("A100", 624),
    ("A800", 620),
    ("L40S", 600),
    ("L40", 362),
    ("A30", 330),
    ("A40", 300),
    ("A10", 250),
    ("A10G", 250),
    ("L20", 240),
    ("L4", 220),
    ("L2", 190),
    ("V100", 125),
    ("V100S", 130),
    ("A16", 70),
    ("T4", 65),
    ("T4G", 65),
    ("P100", 40),
    ("A2", 36),
    ("MI355X", 5000),
    ("MI350X", 4500),
    ("MI325X", 2600),
    ("MI300X", 2500),
    ("MI300A", 1900),
    ("MI250X", 380),
    ("MI250", 360),
    ("MI210", 180),
    ("MI100", 180),
    # Workstation GPUs
    ("PRO 6000", 1000),
    ("PRO 5000", 500),
    ("PRO 4500", 400),
    ("PRO 4000", 290),
    ("PRO 3000", 220),
    ("PRO 2000", 140),
    ("PRO 1000", 100),
    ("PRO 500", 80),
    ("6000 ADA", 580),
    ("5880 ADA", 500),
    ("5000 ADA", 420),
    ("4500 ADA", 310),
    ("4000 ADA", 210),
    ("4000 SFF ADA", 150),
    ("3500 ADA", 180),
    ("3000 ADA", 150),
    ("2000 ADA", 95),
    ("1000 ADA", 80),
    ("500 ADA", 60),
    ("A6000", 310),
    ("A5500", 270),
    ("A5000", 220),
    ("A4500", 190),
    ("A4000", 150),
    ("A3000", 100),
    ("A2000", 64),
    ("A1000", 54),
    ("A500", 40),
    ("A400", 36),
    ("GV100", 118),
    ("TITAN RTX", 130),
    ("TITAN V", 110),
    ("RTX 8000", 130),
    ("RTX 6000", 130),
    ("RTX 5000", 89),
    ("RTX 4000", 57),
    ("RTX 3000", 42),
    # Consumer GPUs
    ("5090", 419),
    ("5080", 300),
    ("5070", 200),
    ("5060", 130),
    ("5050", 90),
    ("4090", 330),
    ("4080", 242),
    ("4070", 184),
    ("4060", 120),
    ("4050", 85),
    ("3090", 142),
    ("3080", 119),
    ("3070", 81),
    ("3060", 51),
    ("3050", 36),
    ("2080", 108),
    ("2070", 70),
    ("2060", 52),
    ("2050", 34),
    # GPUs that share system memory
    ("GB10", 200),
    ("THOR", 200),
    ("ORIN", 42),
    ("XAVIER", 22),
)
#: The power of each variant relative to its base model.
VARIANTS = (("TI", 1.15), ("SUPER", 1.1), ("LAPTOP", 0.6), ("MAX Q", 0.75))
#: Discontinued GPUs without tensor cores (Kepler, Maxwell, Pascal and low-end Turing).
LEGACY_GPU_PATTERN = re.compile(r" (GTX|GTS?|TITAN|MX\d+|[KMP]\d{1,4}|GP100|T\d{3,4}|QUADRO|TESLA) ")
#: The power rating per GiB of memory for an unlisted GPU.
POWER_PER_GIB = 18
#: Lower ratings per GiB for GPU families that have a lot of memory relative to their speed.
SLOWER_PER_GIB = (("RADEON", 5), ("ARC", 5))
#: A GPU that shares system memory has about this many times the memory of a comparable discrete GPU.
SHARED_MEMORY_FACTOR = 8
#: Apple chips are rated by this size factor times a factor for their generation, and always rank below discrete GPUs.
APPLE_SIZE_FACTORS = (("PRO", 1.5), ("MAX", 2.0), ("ULTRA", 2.4))
MAX_APPLE_POWER = 19
UNKNOWN_GPU_POWER = 10
#: Maximum number of MIG slices for the GPUs that do not have the usual 7.
MAX_MIG_SLICES = (("A30", 4), ("PRO 6000", 4), ("PRO 5000", 2))


@lru_cache(4096)
def estimate_relative_gpu_power(name: str, memory_bytes: int = 0, *, shared: bool = False) -> int:
    """Return the relative power of a GPU from its driver-reported name. Set `shared` if the GPU uses system memory."""
    name_words = re.findall(r"[A-Z0-9]+", name.upper())
    words = f" {' '.join(name_words)} "
    if " APPLE " in words or " MPS " in words:
        return _rate_apple_gpu(words)
    gib = memory_bytes / GIB
    power = _look_up_by_keyword(GPU_POWER, words, default=0)
    if not power:
        if LEGACY_GPU_PATTERN.search(words):
            return round(20 + gib)
        power = gib * _look_up_by_keyword(SLOWER_PER_GIB, words, default=POWER_PER_GIB)
        if shared:
            power /= SHARED_MEMORY_FACTOR
        power = power or UNKNOWN_GPU_POWER
    for variant, factor in VARIANTS:
        if f" {variant} " in words:
            power *= factor
    mig_match = re.search(r" MIG (\d+)G ", words)
    if mig_match:
        max_slices = _look_up_by_keyword(MAX_MIG_SLICES, words, default=7)
        power *= int(mig_match[1]) / max_slices
    return max(round(power), 1)


def _look_up_by_keyword(table: Iterable[tuple[str, float]], words: str, default: float) -> float:
    """Return the value of the first keyword in `table` that occurs in `words`, which is padded with spaces."""
    for keyword, value in table:
        if f" {keyword} " in words:
            return value
    return default


def _rate_apple_gpu(words: str) -> int:
    size_factor = _look_up_by_keyword(APPLE_SIZE_FACTORS, words, default=1.0)
    generation_factor = 3
    generation_match = re.search(r" M(\d+) ", words)
    if generation_match:
        generation_factor += int(generation_match[1])
    return min(round(size_factor * generation_factor), MAX_APPLE_POWER)


def rate_gpus_of_node(peer: Peer) -> Mapping[str, int]:
    """Return the power rating of each GPU of a node, by UUID."""
    return {gpu.uuid: _rate_gpu_or_partition(gpu, peer) for gpu in peer.facts.gpus}


def _rate_gpu_or_partition(gpu: Gpu, peer: Peer) -> int:
    shared = bool(gpu.memory_bytes) and gpu.memory_bytes == peer.facts.ram_bytes
    power = estimate_relative_gpu_power(gpu.name, gpu.memory_bytes, shared=shared)
    if not gpu.part_of or " MIG " in gpu.name:
        return power
    # For a partitioned GPU, the name describes the whole device, but the memory size is that of the partition.
    device_bytes = sum(other.memory_bytes for other in peer.facts.gpus if other.part_of == gpu.part_of)
    memory_match = re.search(r"(\d+) ?GB", gpu.name)
    if memory_match:
        device_bytes = max(device_bytes, int(memory_match[1]) * GIB)
    if not device_bytes:
        return power
    return max(round(power * gpu.memory_bytes / device_bytes), 1)
