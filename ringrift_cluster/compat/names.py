"""Maps names used by the former orchestrator and by earlier releases to their current equivalents."""

from __future__ import annotations

#: Maps each legacy request field to its possible current names. The first name that the request type defines applies.
FIELDS: dict[str, tuple[str, ...]] = {
    "config_key": ("config",),
    "board_type": ("config",),
    "num_players": ("config",),
    "type": ("work_type", "mode", "kind"),
    "job_type": ("work_type",),
    "event_type": ("kinds",),
    "kind": ("kinds",),
    "job_id": ("job", "search_id"),
    "node_id": ("peer",),
    "peer_id": ("node_id", "peer"),
    "peer": ("node_id",),
    "agent_ids": ("players",),
    "agents": ("players",),
    "participants": ("players",),
    "games_per_match": ("games",),
    "games_per_pairing": ("games",),
}
#: A legacy field of work items that bypassed the former queue's backpressure. It is accepted and has no effect.
IGNORED_WORK_FIELD = "force"
#: Legacy names of work item parameters.
PARAMETERS = {"engine_mode": "engine", "num_games": "games"}
#: Legacy names of the counts in worker reports.
COUNTS = {"games_generated": "games", "positions_generated": "positions"}
#: Maps each legacy event name to the equivalent event kinds, each with a work type filter (empty for any work type).
EVENTS: dict[str, dict[str, str]] = {
    "LEADER_CHANGED": {"LeaderElected": ""},
    "LEADER_ELECTED": {"LeaderElected": ""},
    "HOST_ONLINE": {"PeerJoined": "", "PeerRecovered": ""},
    "HOST_OFFLINE": {"PeerDied": "", "PeerLeft": ""},
    "SELFPLAY_COMPLETE": {"WorkCompleted": "selfplay"},
    "TRAINING_STARTED": {"WorkStarted": "training"},
    "TRAINING_COMPLETED": {"ModelTrained": ""},
    "TRAINING_FAILED": {"JobFailed": "training", "WorkFailed": "training"},
    "NPZ_EXPORT_COMPLETE": {"WorkCompleted": "export"},
    "EVALUATION_COMPLETED": {"WorkCompleted": "evaluation", "GauntletConcluded": ""},
    "TOURNAMENT_COMPLETED": {"PlanEnded": ""},
    "ELO_UPDATED": {"WorkCompleted": "evaluation", "MatchVoided": ""},
    "DATA_SYNC_STARTED": {"SyncRequested": ""},
    "DATA_SYNC_COMPLETED": {"WorkCompleted": "", "ArtifactRegistered": ""},
}
