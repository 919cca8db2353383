"""`AgentRuntimeState`: the values that change while an agent runs and that several of its parts use."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

from executors.agent.node_programs import ProgramFailureTracker
from statemachine.settings import Timing


@dataclass(slots=True)
class AgentRuntimeState:
    """The mutable state that the jobs and tasks of one agent share. Use it only from the agent's event loop."""

    #: The templates and code versions that cannot run on this node.
    program_failures: ProgramFailureTracker
    #: The cluster's timing settings, as of the last reconciliation pass.
    timing: Timing = field(default_factory=Timing)
    #: Time at which the last acknowledged heartbeat was sent. Every lease is measured from this time.
    last_heartbeat_s: float = 0.0
    #: The provider's preemption notice, or empty if there is none.
    preemption_notice: str = ""
    #: The installations of torch that have computed on a GPU, each with that GPU, and the lock of that test.
    passed_torch_probes: set[tuple[str, str]] = field(default_factory=set)
    torch_probe_lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    #: The digests of the code versions whose torch has failed that test. They do not count as built.
    versions_with_unusable_torch: set[str] = field(default_factory=set)
    #: Job counters since the agent started.
    started_jobs: int = 0
    restarted_jobs: int = 0
    completed_jobs: int = 0
    failed_jobs: int = 0
