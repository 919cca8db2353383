"""Words of the former orchestrator and of earlier releases, and those that stand for them today."""

from __future__ import annotations

#: fields of requests, each with the fields that it may stand for; the first one that the object has is meant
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
    "participants": ("players",),
    "games_per_pairing": ("games",),
}
#: parameters of work items
PARAMETERS = {"engine_mode": "engine", "num_games": "games"}
#: counts in the reports of workers
COUNTS = {"games_generated": "games", "positions_generated": "positions"}
#: events: the kinds that tell the same, each with the type of work where that matters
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
