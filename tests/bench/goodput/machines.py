"""The disks and links of the machines. A rented machine is behind NAT, so it exchanges files only with the voters."""

from __future__ import annotations

import math
from dataclasses import dataclass, field


@dataclass
class Machine:
    name: str
    #: The bytes that the link carries in each direction in one step.
    step_bytes: int
    lost_at_s: float = math.inf
    files: set[str] = field(default_factory=set)
    #: The bytes of each incomplete file that have arrived.
    partial_bytes: dict[str, int] = field(default_factory=dict)
    #: The use of the link in the current step.
    sent_bytes: int = 0
    received_bytes: int = 0
    #: The games that the machine has yet to prefetch, and the newest file that it has considered, by config.
    prefetch_digests: list[str] = field(default_factory=list)
    prefetch_seqs: dict[str, int] = field(default_factory=dict)


def transfer_file(digest: str, size_bytes: int, source: Machine, target: Machine) -> bool:
    """Send as much of a file as both links can still carry in this step. Return whether the target has the file."""
    if digest in target.files:
        return True
    done_bytes = target.partial_bytes.pop(digest, 0)
    link_bytes = min(source.step_bytes - source.sent_bytes, target.step_bytes - target.received_bytes)
    moved_bytes = min(size_bytes - done_bytes, link_bytes)
    source.sent_bytes += moved_bytes
    target.received_bytes += moved_bytes
    if done_bytes + moved_bytes < size_bytes:
        target.partial_bytes[digest] = done_bytes + moved_bytes
        return False
    target.files.add(digest)
    return True
