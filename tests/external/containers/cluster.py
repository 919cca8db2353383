"""Observes a cluster through its API, and gives it small jobs."""

from __future__ import annotations

import json
import shlex
import ssl
from functools import partial
from pathlib import Path
from typing import Any

import httpx

from tests.external.containers.terminal import TIMEOUT_S, Terminal
from tests.support.waiting import wait_until

wait_for = partial(wait_until, timeout_s=TIMEOUT_S, interval_s=1.0)

REPORT_PROGRESS = """echo '{"counts": {"games": 1}}' >> progress.jsonl"""
#: Saves a checkpoint only on SIGTERM, and completes only with that checkpoint. Completion thus proves a handover.
NEEDS_HANDOVER = f"""
if [ ! -e checkpoint/saved ]; then
    trap 'echo yes > checkpoint/saved; exit 143' TERM
    {REPORT_PROGRESS}
    sleep 3600 & wait
fi
"""


class Cluster:
    """A cluster that the commands of `terminal` are connected to."""

    def __init__(self, terminal: Terminal, address: str, ca_path: Path, token_path: Path) -> None:
        self.terminal = terminal
        self._url = f"https://{address}"
        self._context = ssl.create_default_context(cafile=ca_path)
        self._headers = {"Authorization": f"Bearer {token_path.read_text().strip()}"}

    def request(self, path: str, *, anonymous: bool = False) -> httpx.Response:
        headers = {} if anonymous else self._headers
        return httpx.get(self._url + path, headers=headers, verify=self._context, trust_env=False, timeout=30)

    def get(self, path: str) -> Any:
        return self.request(path).raise_for_status().json()

    def put(self, path: str, **body: Any) -> None:
        with httpx.Client(headers=self._headers, verify=self._context, trust_env=False, timeout=30) as client:
            client.put(self._url + path, **body).raise_for_status()

    def get_node(self, node_id: str) -> dict[str, Any]:
        return self.get(f"/peers/{node_id}")["peer"]

    def list_live_followers(self) -> set[str]:
        return {row["peer"] for row in self.get("/peers?status=alive")["peers"] if row["role"] == "follower"}

    def wait_for_followers(self, count: int) -> set[str]:
        def list_if_complete() -> set[str] | None:
            followers = self.list_live_followers()
            return followers if len(followers) == count else None

        return wait_for(list_if_complete, f"{count} followers")

    def wait_for_voters(self, *node_ids: str) -> None:
        """Wait until exactly these nodes are voters, and all are up to date."""
        expected = dict.fromkeys(node_ids, "voter")
        wait_for(
            lambda: {row["node_id"]: row["state"] for row in self.get("/raft/voters")["voters"]} == expected,
            f"the voters {node_ids}",
        )

    def wait_for_restart(self, old_node: dict[str, Any]) -> dict[str, Any]:
        """Wait until a new process has replaced a result of `get_node`, and return the new result."""

        def find_new_node() -> dict[str, Any] | None:
            node = self.get_node(old_node["peer"])
            return node if node["incarnation"] != old_node["incarnation"] and node["status"] == "alive" else None

        return wait_for(find_new_node, f"{old_node['peer']} to restart")

    def wait_for_memory_limit(self, node_id: str, limit_bytes: int) -> None:
        """Wait until a node's total and free memory refer to a limit."""

        def reports_limit() -> bool:
            node = self.get_node(node_id)
            return 0 < node["load"]["ram_free_bytes"] < node["facts"]["ram_bytes"] == limit_bytes

        wait_for(reports_limit, "memory figures within the limit", timeout_s=180)

    def assert_secure_and_without_complaints(self) -> None:
        assert self.request("/status", anonymous=True).status_code == 401
        assert self.get("/status")["complaints"] == []

    def submit(self, work_id: str, script: str = "true", node_id: str = "") -> None:
        """Queue a shell script, for one node or for any node."""
        template = {"argv": ["sh", "-ec", f"{script}\necho played 5 games"], "summary": "(?P<games>[0-9]+) games"}
        # Braces would be placeholders.
        template["argv"] = [word.replace("{", "{{").replace("}", "}}") for word in template["argv"]]
        needs = f"--needs peers={node_id}" if node_id else ""
        self.terminal.run(
            f"ringrift-node settings set template/{work_id} {shlex.quote(json.dumps(template))}\n"
            f"ringrift-node work add selfplay hex8_2p --template {work_id} --id {work_id} {needs}"
        )

    def wait_for_progress(self, work_id: str) -> dict[str, Any]:
        """Wait until the item's script has run REPORT_PROGRESS, and return its job."""

        def find_job() -> dict[str, Any] | None:
            job = self.get(f"/work/{work_id}")["job"]
            return job if job and job["counts"] else None

        return wait_for(find_job, f"progress of {work_id}")

    def wait_for_completion(self, work_id: str) -> list[dict[str, Any]]:
        """Wait until the item has completed, and return its jobs, oldest first."""

        def find_jobs() -> list[dict[str, Any]] | None:
            view = self.get(f"/work/{work_id}")
            assert view["work"]["status"] != "failed", view
            return view["jobs"][::-1] if view["work"]["status"] == "completed" else None

        return wait_for(find_jobs, f"{work_id} to complete")

    def complete_job(self, work_id: str, script: str = "true", node_id: str = "") -> None:
        self.submit(work_id, script, node_id)
        self.wait_for_completion(work_id)
