"""The row of a node."""

from __future__ import annotations

from typing import Annotated

from msgspec import UNSET, Struct, UnsetType

from statemachine.feature_levels import Since
from statemachine.types import GpuDrain, MachineLoad, PeerFacts, TextEnum

#: the role of a peer that is a host without an agent
SSH = "ssh"
#: how a node begins to say that it takes no work in these hours, which is as it should be
OWNED = "its owner has it"
#: how `not_ready` begins on a node that has a preemption notice
PREEMPTED = "its provider takes this machine away"


class PeerStatus(TextEnum):
    #: heard within the suspect time
    ALIVE = "alive"
    #: silent for the suspect time: gets no new work, keeps what it runs
    SUSPECT = "suspect"
    #: silent for the dead time: its jobs are lost as their leases lapse
    DEAD = "dead"


class Peer(Struct, frozen=True, gc=False):
    peer: str
    incarnation: int
    boot_id: str
    role: str
    address: str
    facts: PeerFacts
    status: PeerStatus
    joined_at_ms: int
    heard_at_ms: int
    #: the last sign of life that another peer saw for it; it keeps a suspect from death, no lease
    vouched_at_ms: int = 0
    draining: bool = False
    drain_reason: str = ""
    drain_deadline_ms: int = 0
    #: attempts that ended badly here, and when the count was last halved
    failures: int = 0
    failures_at_ms: int = 0
    wall_joined_at_ms: int = 0
    gpu_drains: tuple[GpuDrain, ...] = ()
    #: times it came back from silence, fading like failures, and when it last did
    flaps: int = 0
    flaps_at_ms: int = 0
    #: it gets no new work before this, and why
    held_until_ms: int = 0
    held_reason: str = ""
    #: why it said goodbye; empty while it is expected
    left: str = ""
    load: Annotated[MachineLoad | UnsetType, Since(2)] = UNSET
    programs: Annotated[dict[str, str] | UnsetType, Since(3)] = UNSET
    #: GPUs that running programs have left idle for `timing.gpu_idle_ms`
    idle_gpus: Annotated[tuple[str, ...] | UnsetType, Since(4)] = UNSET
    #: when its last drain began
    drained_at_ms: Annotated[int | UnsetType, Since(4)] = UNSET
    #: the number of kept files of other clusters, by holder: this node, and the bucket that it audits
    orphans: Annotated[dict[str, int] | UnsetType, Since(4)] = UNSET

    @property
    def lacking(self) -> dict[str, str]:
        """Templates and versions of projects that cannot run there, each with the reason."""
        return {name: why for name, why in (self.programs or {}).items() if why}
