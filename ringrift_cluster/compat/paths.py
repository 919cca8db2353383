"""Paths of the former orchestrator and of earlier releases: served by the route of today, or answered with 410."""

from __future__ import annotations

import re

#: path to that of the route that serves it
ALIASES = {
    "/cluster_data_manifest": "/manifest",
    "/election/status": "/election/leader",
    "/elo/table": "/elo/rankings",
    "/tournament/status": "/tournament/bracket",
    "/work_queue_status": "/work/status",
}

#: a sentence on what replaced some paths, and these. `{action}` is any part of a path, `{name:any}` the rest of it.
_SUCCESSORS = {
    "consensus runs on its own port between the voters; see GET /raft/state": (
        "/raft/append /raft/vote /raft/lock/{name:any}"
    ),
    "membership is in the replicated log; see GET /peers": "/gossip /gossip/push /gossip/anti-entropy /serf/event",
    "liveness is decided by heartbeats and the cluster clock; nodes POST /heartbeat, see GET /peers": (
        "/swim/ping /swim/indirect-ping /swim/members /swim/status"
    ),
    "elections are Raft's own; see GET /election/leader, or hand over with POST /admin/election/start": (
        "/election /election/vote /election/heartbeat /election/lease /election/grant /election/reset "
        "/election/trigger /election/start /election/commitment-ack /coordinator /leader_announcement"
    ),
    "no leader can be forced; a majority elects one, POST /admin/election/start hands over": "/election/force_leader",
    "a node opens its channel to a voter by itself; see GET /relay/status, ask through it with POST /relay/forward": (
        "/relay/register /relay/heartbeat /relay/enqueue /relay/peers /relay/health /connectivity/{name:any} "
        "/network/{action} /admin/clear_nat_blocked"
    ),
    "the voters are those of the Raft configuration; see GET /raft/state": "/voter-config /voter-config/{action}",
    "ratings are computed from the results in the log, so nothing is synchronised; POST /elo/match": (
        "/elo/sync /elo/merge /elo/sync/{action}"
    ),
    "see GET /elo/rankings": "/elo/progress/db /api/elo/leaderboard",
    "see GET /gpus": "/health/gpu",
    "memory that strangers hold on a GPU is in GET /gpus": "/external_work",
    "see GET /metrics": "/metrics/prometheus",
    "what a node knows is on one page; see GET /status, GET /peers and GET /admin/health": (
        "/api/cluster/status /cluster/health /peer-health /stability /p2p/diagnostics /circuit-breakers/{action} "
        "/governor/status /subscriptions"
    ),
    "what the leader does by itself is under `loops` in GET /status; what fails there is started again": (
        "/loops/{name:any} /status/parallelism"
    ),
    "games are counted in the log, with the results that bring them; see GET /progress": (
        "/game_counts /refresh_game_counts /data/summary /cluster/data-summary /training/status /training/progress "
        "/api/selfplay/stats /api/training/status"
    ),
    "the queue is one table in the log; see GET /work/status, GET /work and GET /metrics": (
        "/raft/work /work/metrics /work/history /work/populator /work_queue /dispatch/stats"
    ),
    "see GET /jobs, and end one with POST /work/stop or POST /work/cancel": (
        "/raft/jobs /api/canonical/{name:any} /api/jobs /api/jobs/{name:any}"
    ),
    "taking work changes the log, so it is no GET; POST /work/claim": (
        "/work/claim /work/claim_training /work/claim_evaluation"
    ),
    "work is claimed from the one queue in the log; POST /work/claim": "/work/peer_claim",
    "stale items return to the queue by their leases; see POST /admin/jobs/reset-stale": "/work/flush_stale",
    "POST /work/add takes one item, a list of them, or an object with `items`": "/work/add_batch",
    "POST /work/claim takes `max_items`": "/work/claim_batch",
    'games of a gauntlet are ordinary items; POST /work/claim with work_types ["evaluation"]': "/gauntlet/claim",
    "games of a gauntlet are ordinary items; POST /gauntlet/run queues them": "/gauntlet/execute",
    "POST /gauntlet/run takes the mode `quick`": "/gauntlet/quick-eval",
    "see GET /gauntlet/results": "/gauntlet/status",
    "POST /ssh_tournament/run": "/tournament/ssh_start",
    "GET /ssh_tournament/status": "/tournament/ssh_status",
    "POST /ssh_tournament/cancel": "/tournament/ssh_cancel",
    "candidates are evaluated as items of the queue; see GET /cmaes/status": "/cmaes/evaluate",
    "POST /cmaes/report": "/cmaes/result",
    "POST /cmaes/start": "/training/cmaes/start",
    "POST /tournament/start has players meet; games played elsewhere: POST /tournament/result": "/tournament/match",
    "POST /tournament/start has players meet": "/tournament/play_elo_match",
    "POST /abtest/create compares two generations": "/tournament/generation",
    "POST /tournament/start has a model meet any players": "/tournament/diverse",
    "the games of POST /abtest/create are played by themselves": "/abtest/run",
    "see GET /abtest/list": "/abtest/table",
    "the loop runs by itself; see GET /progress": "/improvement/{action} /improvement_cycles/{action}",
    "see GET /autoscale/recommendations, and autoscale_suggested_workers in GET /metrics": "/autoscale/metrics",
    "see GET /schedule/nodes": "/gpu/rankings",
    "see GET /peers": "/nodes/table",
    "see GET /metrics/history": "/trends/{action} /resource/{action}",
    "see GET /models, and go back to a former champion with POST /models/rollback": "/rollback/{action}",
    "the leader exports and trains when enough new games are there; see GET /pipeline/status": (
        "/training/start /training/nnue/start /pipeline/start"
    ),
    "work of every kind is an item of the queue; POST /work/add": "/pipeline/selfplay_worker /api/jobs/submit",
    "a job reports with POST /work/complete or POST /work/fail": "/training/update",
    "what is stuck returns to the queue by its lease; see POST /admin/jobs/reset-stale": (
        "/restart_stuck_jobs /admin/reset_node_jobs /queue/clear-stale-targets"
    ),
    "take a node out of placement with POST /admin/drain": "/reduce_selfplay",
    "files are named by their sha256; see GET /artifacts and GET /manifest": (
        "/cleanup /cleanup/files /data/inventory /files/{name:any} /delivery/{name:any} /sync/file"
    ),
    "nodes copy what is missing by themselves; see GET /sync/status, or hurry them with POST /admin/sync/trigger": (
        "/refresh_manifest /sync/start /sync/pull /sync/training /sync/job_update"
    ),
    "a backup is written by ringrift-node backup FILE": "/backup/status",
    "nodes run the jobs that the log assigns them; queue an item with POST /work/add": "/start_job",
    "ask for it in the log: POST /work/stop, or POST /work/cancel for the whole item": "/stop_job /job/kill",
    "a node joins when it starts: ringrift-node serve --cluster A,B,C": "/register /admin/add_peer",
    "machines are in the log; see GET /fleet; ringrift-node fleet import FILE adds some": "/registry/{action}",
    "a node that was forgotten joins again when it starts": "/admin/unretire",
    "dead nodes are forgotten by themselves, others with POST /admin/peers/remove": (
        "/admin/purge_retired /admin/purge_stale"
    ),
    "each node's release is in GET /peers": "/git/status",
    "a release gets to all nodes with ringrift-node fleet update --restart": "/api/cluster/git/update /git/update",
}
#: path to that sentence, whole paths first
GONE = {
    path: text
    for wanted in (False, True)
    for text, paths in _SUCCESSORS.items()
    for path in paths.split()
    if ("{" in path) is wanted
}

_PATTERNS = (path.replace("{name:any}", "(?s:.*)").replace("{action}", "[^/]+") for path in GONE)
_GONE = re.compile("|".join(f"({pattern})" for pattern in _PATTERNS))


def successor(path: str) -> str | None:
    """What replaced a path that is gone, in a sentence."""
    found = _GONE.fullmatch(path)
    if found is None or found.lastindex is None:
        return None
    gone, text = list(GONE.items())[found.lastindex - 1]
    return f"{gone.split('{')[0]}: {text}"
