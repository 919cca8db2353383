"""`AgentRuntimeState`: the values that change while an agent runs and that several of its parts use."""

from __future__ import annotations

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
    #: Job counters since the agent started.
    started_jobs: int = 0
    restarted_jobs: int = 0
    completed_jobs: int = 0
    failed_jobs: int = 0
