"""Builds API paths for resource names that may contain arbitrary characters."""

from __future__ import annotations

from urllib.parse import quote

#: The first segment of every API path.
API_PATH_ROOTS = frozenset(
    {
        "abtest",
        "admin",
        "artifacts",
        "autoscale",
        "branches",
        "cluster_data_manifest",
        "cmaes",
        "commands",
        "configs",
        "costs",
        "data_manifest",
        "dispatch_selfplay",
        "election",
        "elo",
        "events",
        "feed",
        "fleet",
        "games",
        "gauntlet",
        "gpus",
        "health",
        "heartbeat",
        "jobs",
        "manifest",
        "matches",
        "metrics",
        "models",
        "outputs",
        "overview",
        "peers",
        "pipeline",
        "players",
        "probes",
        "problems",
        "progress",
        "projects",
        "propose",
        "raft",
        "ready",
        "relay",
        "schedule",
        "secrets",
        "search",
        "selfplay",
        "settings",
        "ssh_tournament",
        "state",
        "status",
        "sync",
        "tests",
        "templates",
        "tokens",
        "tournament",
        "work",
        "work_names",
        "work_progress",
        "sweeps",
        "work_queue_status",
        "workload",
    }
)
#: Routes under /work that are also valid work item IDs. An item with such an ID is addressed with a `~` prefix.
RESERVED_WORK_PATHS = frozenset(
    {
        "claim",
        "claim_batch",
        "claim_evaluation",
        "claim_training",
        "add_batch",
        "flush_stale",
        "history",
        "metrics",
        "peer_claim",
        "pending",
        "populator",
        "status",
    }
)


def build_resource_path(table: str, name: str) -> str:
    """Return the API path of a resource, such as `/work/sp-1` for the table `work` and the name `sp-1`.

    Slashes are escaped in a name such as `x/../y`, because a proxy would otherwise normalize it to `y`.
    """
    escape_slashes = any(part in ("", ".", "..") for part in name.split("/"))
    prefix = "~" if table == "work" and name in RESERVED_WORK_PATHS else ""
    return f"/{table}/{prefix}{quote(name, safe=':@+' if escape_slashes else ':@+/')}"
