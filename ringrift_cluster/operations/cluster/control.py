"""Pauses and resumes the cluster."""

from __future__ import annotations

from ringrift_cluster.operations.planning import Planner
from ringrift_cluster.protocol.admin import Pause
from statemachine.commands.cluster import PauseCluster


@Planner
def pause_or_resume_cluster(request: Pause) -> PauseCluster:
    return PauseCluster(paused=request.paused, reason=request.reason)
