"""Maps the former orchestrator's background loops, which `/status` still lists, to their replacements."""

from __future__ import annotations

from collections.abc import Mapping

#: Maps each legacy loop name to the loop that replaces it (empty if none) and a description of that loop.
OLD_LOOPS: Mapping[str, tuple[str, str]] = {
    "job_reaper": (
        "hung",
        "stops jobs that make no progress; work on an unreachable node is requeued when its leases expire",
    ),
    "idle_detection": ("population", "keeps self-play items queued so that the scheduler has work for every idle node"),
    "worker_pull": (
        "placement",
        "assigns pending items to nodes with free capacity; external workers use POST /work/claim",
    ),
    "work_queue_maintenance": ("hung", "stops hung jobs; old work items expire as the cluster clock advances"),
    "self_healing": (
        "agent",
        "reattaches to or stops leftover job processes, and requeues work that failed because of a machine fault",
    ),
    "predictive_monitoring": (
        "history",
        "samples metrics on voters every minute and raises alerts based on their trends",
    ),
    "auto_scaling": (
        "scaling",
        "launches machines for pending work and terminates them again, if autoscaling is enabled",
    ),
    "elo_sync": (
        "rating",
        "plays champions against baselines; ratings are computed from replicated results and need no sync",
    ),
    "queue_populator": (
        "population",
        "keeps self-play items queued for each config and creates its initial model",
    ),
    "validation": ("validation", "runs a short baseline check on each new model before its gating test"),
    "nat_management": ("channel", "keeps a reverse tunnel open to a voter so that this follower can receive requests"),
    "manifest_collection": ("agent", "reports the artifacts stored on this node to the cluster"),
    "data_management": ("training", "starts a training job when enough new games have been recorded"),
    "heartbeat": ("agent", "sends this node's heartbeats"),
}
#: Loops that are controllers and therefore run only on the leader.
CONTROLLERS = frozenset({"scaling", "hung", "population", "placement", "rating", "training", "validation"})
