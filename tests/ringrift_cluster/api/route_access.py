"""The row of the manual's access table to which each route belongs. `test_access_table.py` enforces the table."""

from __future__ import annotations


def _list_routes(method: str, paths: str) -> list[str]:
    return [f"{method} {path}" for path in paths.split()]


#: The routes by the first words of their row. A route is in two rows if the access depends on the requested resource.
ROUTES_BY_ROW = {
    "Health checks": _list_routes("GET", "/health /ready /docs /redoc /dashboard /dashboard/{name}"),
    "Obtain a node token": ["POST /tokens/join", "GET /fleet/installer"],
    "List nodes": [
        *_list_routes("GET", "/peers /election/leader /tokens/own /artifacts/{digest} /artifacts/{digest}/info"),
        # `test_commands_of_tokens.py` covers the commands in a proposal. An empty proposal changes nothing.
        *_list_routes("POST", "/artifacts/batch /propose"),
    ],
    "Query status": [
        *_list_routes(
            "GET",
            """
            / /abtest/history /abtest/list /abtest/status /admin/feature-level /admin/health /artifacts
            /autoscale/recommendations /branches /cluster_data_manifest /cmaes/status /commands/{work_id} /configs
            /configs/{name} /costs /data_manifest /election/status /elo/champions /elo/history /elo/rankings /elo/table
            /events /fleet /games /games/{digest} /gauntlet/history /gauntlet/results /gpus /jobs /jobs/{job_id}
            /jobs/{job_id}/losses /jobs/{job_id}/rerun /manifest /manifest/{peer_id} /matches /matches/nodes /metrics
            /metrics/history /metrics/selfplay /models /models/{digest} /openapi.json /outputs /overview
            /peers/{peer_id} /peers/{peer_id}/gpus /pipeline/status /players /players/choices /problems /problems/{code}
            /progress /projects /raft/quorum /raft/state /raft/status /raft/voters /relay/status /relay/{node_id}/health
            /relay/{node_id}/metrics /relay/{node_id}/ready /relay/{node_id}/status /schedule /schedule/nodes
            /search/jobs /search/models /search/nodes /search/work /settings /settings/{name} /ssh_tournament/status
            /state/dump /status /sync/orphans /sync/status /tests /tests/{test_id} /tournament/bracket /tournament/list
            /tournament/status /work /work/pending /work/status /work/{work_id} /work_names /work_progress
            /sweeps /work_queue_status
            """,
        ),
        *_list_routes("POST", "/admin/jobs/reset-stale /relay/forward"),
    ],
    "Read job logs": ["GET /jobs/{job_id}/log", "POST /relay/forward"],
    "Download project code": ["GET /artifacts/{digest}", "POST /artifacts/batch"],
    "Replicate the cluster state": [
        *_list_routes("GET", "/feed/entries /feed/snapshot /artifacts/{digest}/upload /probes/{peer_id}"),
        *_list_routes("PUT", "/artifacts/{digest} /artifacts/batch/contents"),
        # Only the node that has received a request knows its ID.
        "POST /relay/answers/{answer_id}",
    ],
    "Read secret values": ["POST /secrets/read"],
    "Claim work": [
        "GET /relay/channel",
        *_list_routes("POST", "/heartbeat /work/claim /work/start /work/renew /work/complete /work/fail /work/release"),
    ],
    "Add and cancel work": _list_routes(
        "POST",
        """
        /abtest/cancel /abtest/create /abtest/result /cmaes/cancel /cmaes/report /cmaes/start /dispatch_selfplay
        /elo/match /games/play /gauntlet/run /models/reproduce /selfplay/start /ssh_tournament/cancel
        /ssh_tournament/run /tournament/cancel /tournament/result /tournament/start /work/add /work/cancel /work/dismiss
        /work/retry /work/stop
        """,
    ),
    "Run commands": [
        "GET /feed/backup",
        "GET /tokens",
        "PUT /settings/{name}",
        # Besides an administrator, only a voter may send this request.
        "POST /raft/learn",
        *_list_routes(
            "POST",
            """
            /admin/doctor /admin/drain /admin/election/start /admin/feature-level /admin/gpus/drain /admin/gpus/undrain
            /admin/pause /admin/peers/remove /admin/readmit
            /admin/restart /admin/shutdown /admin/sync/trigger /admin/undrain
            /admin/voters/add /admin/voters/remove /artifacts/remove /branches/end /branches/population /branches/start
            /branches/take-back /branches/take-over /cmaes/apply /commands /configs/create /configs/delete
            /configs/pause /configs/resume /configs/set /elo/void /fleet/machines /gauntlet/cancel /matches/void
            /models/keep /models/promote /models/rollback /projects/add /projects/delete /projects/select
            /settings/remove /sweeps /sweeps/delete /sync/bucket/claim /sync/orphans/purge /sync/orphans/register
            /sweeps/retry /templates/delete /tokens /tokens/revoke /workload/try
            """,
        ),
    ],
}
