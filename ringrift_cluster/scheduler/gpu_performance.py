"""Relative power of GPUs: from a table of known chips, else from the memory.

The table has the chips that were sold when it was made. A chip that is missing is newer and is rated by its memory like
the newest generation. Names are matched by whole words: an RTX A1000 is no A100.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache

from statemachine.schema.peers import Peer
from statemachine.types import Gpu

GIB = 1 << 30

#: by words of the driver's name, the first match wins; about its FP16 tensor TFLOPS (sparse where it can), less where
#: its memory is slow for them
GPU_POWER: tuple[tuple[str, int], ...] = (
    # data centers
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
    # workstations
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
    # consumer cards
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
    # chips that share the memory of their machine
    ("GB10", 200),
    ("THOR", 200),
    ("ORIN", 42),
    ("XAVIER", 22),
)
#: what a variant is worth beside the chip it is named after
VARIANTS = (("TI", 1.15), ("SUPER", 1.1), ("LAPTOP", 0.6), ("MAX Q", 0.75))
#: cards without tensor cores, which are not made any more (Kepler, Maxwell, Pascal, small Turing)
OLD = re.compile(r" (GTX|GTS?|TITAN|MX\d+|[KMP]\d{1,4}|GP100|T\d{3,4}|QUADRO|TESLA) ")
#: worth of an unlisted card for each GiB of its memory
POWER_PER_GIB = 18
#: the same where cards have much memory for what they do
SLOWER_PER_GIB = (("RADEON", 5), ("ARC", 5))
#: a chip that has the memory of its machine has this many times more of it than others
SHARED = 8
#: Apple's chips, always behind cards: by size, times a step that grows with the generation
APPLE = {"PRO": 1.5, "MAX": 2.0, "ULTRA": 2.4}
APPLE_MOST = 19
UNKNOWN_GPU_POWER = 10
#: parts that a device can be divided into at the most, where that is not 7
PARTS = (("A30", 4), ("PRO 6000", 4), ("PRO 5000", 2))


@lru_cache(4096)
def gpu_power(name: str, memory_bytes: int = 0, *, shared: bool = False) -> int:
    """Relative power of a GPU by the name that its driver reports. `shared`: it uses the memory of the machine."""
    words = f" {' '.join(re.findall(r'[A-Z0-9]+', name.upper()))} "
    if " APPLE " in words or " MPS " in words:
        return _apple(words)
    gib = memory_bytes / GIB
    power = next((float(power) for part, power in GPU_POWER if f" {part} " in words), 0.0)
    if not power and OLD.search(words):
        return round(20 + gib)
    if not power:
        per_gib = next((worth for part, worth in SLOWER_PER_GIB if f" {part} " in words), POWER_PER_GIB)
        power = gib * per_gib / (SHARED if shared else 1) or UNKNOWN_GPU_POWER
    for variant, factor in VARIANTS:
        power *= factor if f" {variant} " in words else 1.0
    if found := re.search(r" MIG (\d+)G ", words):
        power *= int(found[1]) / next((parts for part, parts in PARTS if f" {part} " in words), 7)
    return max(round(power), 1)


def _apple(words: str) -> int:
    generation = re.search(r" M(\d+) ", words)
    size = next((factor for part, factor in APPLE.items() if f" {part} " in words), 1.0)
    return min(round(size * (3 + int(generation[1]) if generation else 3)), APPLE_MOST)


def gpu_powers(peer: Peer) -> Mapping[str, int]:
    """The power of each GPU of a peer, by UUID."""
    return {gpu.uuid: _power(gpu, peer) for gpu in peer.facts.gpus}


def _power(gpu: Gpu, peer: Peer) -> int:
    shared = bool(gpu.memory_bytes) and gpu.memory_bytes == peer.facts.ram_bytes
    power = gpu_power(gpu.name, gpu.memory_bytes, shared=shared)
    if not gpu.part_of or " MIG " in gpu.name:
        return power
    # The name is that of the whole device, and the memory that of this part.
    named = re.search(r"(\d+) ?GB", gpu.name)
    parts = sum(other.memory_bytes for other in peer.facts.gpus if other.part_of == gpu.part_of)
    whole = max(int(named[1]) * GIB if named else 0, parts)
    return max(round(power * gpu.memory_bytes / whole), 1) if whole else power
