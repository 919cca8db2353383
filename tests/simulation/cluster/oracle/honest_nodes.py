"""Records which healthy nodes could give a second opinion on the games of the bad node."""

from __future__ import annotations

from statemachine.work.excluded_nodes import list_exclusions
from tests.simulation.cluster.machines import Machine
from tests.simulation.cluster.units import MINUTE_MS
from tests.simulation.cluster.world import World

#: A healthy node counts as available once it has been able to play for this long.
MIN_AVAILABLE_MS = 5 * MINUTE_MS


class HonestNodes:
    """A busy node is available too, because a verdict must wait for its next free slot."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._available_since_ms: dict[str, int] = {}

    def observe_step(self) -> None:
        world = self._world
        available = (name for name, machine in world.machines.items() if self._can_play_correctly(machine))
        self._available_since_ms = {name: self._available_since_ms.get(name, world.now_ms) for name in available}

    def find_available_node(self) -> str:
        latest_start_ms = self._world.now_ms - MIN_AVAILABLE_MS
        for name, since_ms in self._available_since_ms.items():
            if since_ms <= latest_start_ms and self._can_play_correctly(self._world.machines[name]):
                return name
        return ""

    def _can_play_correctly(self, machine: Machine) -> bool:
        state = self._world.state
        peer = state.peers.get(machine.name)
        is_faulty = machine.defect or not machine.is_reachable or machine.disk.is_low
        if peer is None or peer.draining or peer.programs or is_faulty:
            return False
        if any(exclusion.node == machine.name for exclusion in list_exclusions(state)):
            return False
        has_gpu = len(machine.facts.gpus) > len(peer.gpu_drains) and not machine.gpu_environment.notebook_bytes
        return machine.is_permanent and has_gpu
