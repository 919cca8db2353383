"""Ranking of GPUs by the names that drivers report."""

from __future__ import annotations

import pytest

from ringrift_cluster.scheduler.gpu_performance import estimate_relative_gpu_power, rate_gpus_of_node
from statemachine.commands.peers import JoinPeer
from statemachine.schema.peers import Peer
from statemachine.types import Gpu, PeerFacts
from tests.support.fleet import Fleet

GIB = 1 << 30

#: Name and memory in GiB, strongest first.
ORDER = [
    ("NVIDIA Q900", 432),  # An unknown GPU generation.
    ("NVIDIA GB300", 279),
    ("NVIDIA GB200", 186),
    ("NVIDIA B200", 180),
    ("NVIDIA H200", 141),
    ("NVIDIA H100 80GB HBM3", 80),
    ("NVIDIA H800", 80),
    ("NVIDIA RTX PRO 6000 Blackwell Workstation Edition", 96),
    ("NVIDIA RTX PRO 6000 Blackwell Max-Q Workstation Edition", 96),
    ("NVIDIA A100-SXM4-80GB", 80),
    ("NVIDIA L40S", 45),
    ("NVIDIA RTX 6000 Ada Generation", 48),
    ("NVIDIA GeForce RTX 6090", 32),
    ("NVIDIA GeForce RTX 5090", 32),
    ("NVIDIA L40", 45),
    ("NVIDIA GeForce RTX 4090", 24),
    ("NVIDIA RTX A6000", 48),
    ("NVIDIA A40", 45),
    ("NVIDIA H100 80GB HBM3 MIG 1g.10gb", 10),
    ("NVIDIA GeForce RTX 5090 Laptop GPU", 24),
    ("NVIDIA A10", 23),
    ("NVIDIA L4", 23),
    ("NVIDIA GB10", 120),
    ("NVIDIA GeForce RTX 4070", 12),
    ("NVIDIA GeForce RTX 3090", 24),
    ("Quadro RTX 6000", 24),
    ("Tesla V100-SXM2-16GB", 16),
    ("NVIDIA GeForce RTX 3080", 10),
    ("NVIDIA A100-SXM4-40GB MIG 1g.5gb", 5),
    ("NVIDIA GeForce RTX 3070", 8),
    ("Tesla T4", 15),
    ("NVIDIA RTX A2000", 6),
    ("NVIDIA RTX A1000", 8),
    ("NVIDIA GeForce RTX 3060", 12),
    ("Orin (nvgpu)", 62),
    ("Tesla P100-PCIE-16GB", 16),
    ("NVIDIA GeForce GTX 1080 Ti", 11),
    ("NVIDIA GeForce GTX 1650", 4),
    ("Apple M3 Ultra MPS", 384),
    ("Apple M4 Max MPS", 96),
    ("Apple M4 Pro MPS", 36),
    ("Apple M2 MPS", 18),
    ("Apple M1 MPS", 6),
    ("Apple MPS", 6),
]


def test_gpus_are_ranked_by_performance() -> None:
    found = [(estimate_relative_gpu_power(name, gib * GIB), name) for name, gib in ORDER]
    assert found == sorted(found, key=lambda one: -one[0])


@pytest.mark.parametrize(
    ("better", "worse"),
    [
        (("AMD Instinct MI300X", 192), ("NVIDIA A100-SXM4-80GB", 80)),
        (("AMD Instinct MI210", 64), ("AMD Radeon RX 7900 XTX", 24)),
        (("AMD Radeon RX 7900 XTX", 24), ("Apple M3 Ultra", 384)),
        (("NVIDIA GeForce RTX 4070 Ti", 12), ("NVIDIA GeForce RTX 4070", 12)),
        (("NVIDIA GeForce RTX 4080", 16), ("NVIDIA GeForce RTX 4070 Ti SUPER", 16)),
        (("Tesla K80", 11), ("Apple M3 Ultra", 384)),
        (("a card without a driver's name", 24), ("NVIDIA GeForce RTX 3060", 12)),
    ],
)
def test_one_card_is_worth_more_than_another(better: tuple[str, int], worse: tuple[str, int]) -> None:
    assert estimate_relative_gpu_power(better[0], better[1] * GIB) > estimate_relative_gpu_power(
        worse[0], worse[1] * GIB
    )


def peer_of(*gpus: Gpu, ram_bytes: int = 0) -> Peer:
    fleet = Fleet(peers=0)
    fleet.apply(JoinPeer("a", 1, "boot", "follower", "http://a", PeerFacts(gpus=gpus, ram_bytes=ram_bytes)))
    return fleet.state.peers["a"]


def test_a_gpu_slice_is_rated_by_its_share_despite_the_device_name() -> None:
    name = "NVIDIA H100 80GB HBM3"
    parts = [Gpu(f"MIG-{n}", name, 10 * GIB, part_of="GPU-0") for n in range(2)]
    halves = [Gpu(f"MIG-b{n}", "NVIDIA B200", 90 * GIB, part_of="GPU-1") for n in range(2)]
    card = Gpu("GPU-2", "NVIDIA GeForce RTX 4090", 24 * GIB)
    peer = peer_of(*parts, *halves, card)
    assert rate_gpus_of_node(peer) == {"MIG-0": 250, "MIG-1": 250, "MIG-b0": 2250, "MIG-b1": 2250, "GPU-2": 330}


def test_an_unknown_unified_memory_chip_is_not_rated_by_its_memory() -> None:
    chip = Gpu("GPU-0", "NVIDIA GX9", 128 * GIB)
    assert (
        rate_gpus_of_node(peer_of(chip, ram_bytes=128 * GIB))["GPU-0"]
        < rate_gpus_of_node(peer_of(chip, ram_bytes=512 * GIB))["GPU-0"] / 4
    )
