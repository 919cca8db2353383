"""The machine types that a provider offers, and the nodes that they are expected to become."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from ringrift_cluster.scheduler.shortfalls import (
    find_closest_shortfall,
)
from statemachine.schema.peers import Peer, PeerStatus
from statemachine.settings import Limits
from statemachine.settings.autoscaling import MachineSize
from statemachine.types import Gpu, Needs, PeerFacts


class MachineOffer(Struct, frozen=True):
    """A machine type that the provider offers."""

    type: str
    #: Hourly price, rounded up.
    cents: int
    facts: PeerFacts
    #: Maximum number of pilots that may wait in the batch scheduler's queue; 0 if the machines are not pilots.
    max_queued: int = 0
    #: Maximum number of machines of this type, including those that have yet to start; 0 means no limit.
    max_running: int = 0
    #: The exact hourly price in currency units. Empty if it is a whole number of cents.
    price_per_hour: str = ""

    @property
    def is_batch_queue_job(self) -> bool:
        return self.max_queued > 0

    def build_hypothetical_idle_node(self) -> Peer:
        """Return a hypothetical idle node on a machine of this type."""
        return _build_idle_node(self.facts)


def _build_idle_node(facts: PeerFacts) -> Peer:
    return Peer("", 0, "", "follower", "", facts, PeerStatus.ALIVE, 0, 0)


def describe_shortfall_of_closest_offer(
    offers: Sequence[MachineOffer], work_type: str, needs: Needs, limits: Limits
) -> str:
    """Give the required and the offered amount for the type that comes closest to work that no type can run."""
    nodes = (replace(offer.build_hypothetical_idle_node(), peer=f"type {offer.type}") for offer in offers)
    # The remedy applies only to existing nodes.
    return find_closest_shortfall(nodes, work_type, needs, limits).cause


def extract_machine_size(facts: PeerFacts) -> MachineSize:
    """Return the resources of a node or an offer that decide which work it can run."""
    gpu_memory = [gpu.memory_bytes for gpu in facts.gpus if not gpu.fault]
    return MachineSize(
        cpu_slots=facts.cpu_slots,
        ram_bytes=facts.ram_bytes,
        disk_bytes=facts.disk_free_bytes,
        gpus=len(gpu_memory),
        gpu_memory_bytes=max(gpu_memory, default=0),
        labels=tuple(sorted(facts.labels)),
    )


def build_hypothetical_node_of_size(size: MachineSize) -> Peer:
    """Return a hypothetical idle, healthy node with these resources."""
    gpus = tuple(Gpu(uuid=f"gpu{n}", memory_bytes=size.gpu_memory_bytes) for n in range(size.gpus))
    return _build_idle_node(
        PeerFacts(
            cpu_slots=size.cpu_slots,
            ram_bytes=size.ram_bytes,
            disk_free_bytes=size.disk_bytes,
            gpus=gpus,
            labels=size.labels,
        )
    )


def build_peer_facts(
    cpu_slots: int, ram_gb: float, gpus: int = 0, gpu_memory_gb: float = 0.0, labels: Sequence[str] = ()
) -> PeerFacts:
    """Return the resources that a node would report on a machine with this hardware."""
    return PeerFacts(
        cpu_slots=cpu_slots,
        ram_bytes=int(ram_gb * 2**30),
        disk_free_bytes=2**50,
        gpus=tuple(Gpu(uuid=f"gpu{n}", memory_bytes=int(gpu_memory_gb * 2**30)) for n in range(gpus)),
        labels=tuple(labels),
    )
