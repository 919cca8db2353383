"""The background loops of the former orchestrator in `/status`: what does the work of each, and when it ran last."""

from __future__ import annotations

from collections.abc import Mapping

#: former name to the loop that does its work (empty: none does), and what that one does
OLD_LOOPS: Mapping[str, tuple[str, str]] = {
    "job_reaper": ("hung", "stops jobs that make no progress; jobs of a silent node return as their leases end"),
    "idle_detection": ("population", "keeps selfplay in the queue, so that placement has some for each idle node"),
    "worker_pull": ("placement", "gives waiting items to nodes with room; workers of your own POST /work/claim"),
    "work_queue_maintenance": ("hung", "stops jobs that hang; old items are forgotten by the cluster clock"),
    "self_healing": (
        "agent",
        "adopts or ends the processes that it finds, and gives back what the machine is to blame for",
    ),
    "predictive_monitoring": ("history", "notes figures each minute, on voters, and warns of where they lead"),
    "auto_scaling": ("scaling", "rents machines for work that waits and gives them back, when it is turned on"),
    "elo_sync": ("rating", "has champions play baselines; ratings come from the results in the log and need no sync"),
    "queue_populator": ("population", "keeps a stock of selfplay for each config, and makes its first model"),
    "validation": ("validation", "has each new model play a short match before its test"),
    "nat_management": ("channel", "holds a connection from this follower to a voter, through which it can be asked"),
    "manifest_collection": ("agent", "tells the cluster which files this node holds"),
    "data_management": ("training", "starts a training when enough new games are counted"),
    "heartbeat": ("agent", "sends this node's sign of life"),
}
#: loops that only the leader's controllers run
CONTROLLERS = frozenset({"scaling", "hung", "population", "placement", "rating", "training", "validation"})
