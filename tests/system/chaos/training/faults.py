"""The faults of the training scenario. Each ends with a completed training job, which shows that training went on."""

from __future__ import annotations

import os
import re
import shutil
import signal
from collections.abc import Callable

from tests.system.chaos.training.site import DEAD_AFTER_MS, PLAYER, STORAGE, TRAINER, Site

#: Retention runs after every Raft log entry, and the heartbeats write several entries in this time.
RETENTION_MARGIN_MS = 3_000


def kill_job(site: Site) -> None:
    """Kill a trainer that has already changed its state directory."""
    os.kill(site.take_training_job().pid, signal.SIGKILL)
    site.train("weak")


def kill_node(site: Site) -> None:
    """Kill the node of a training job, which then ends while the node is down."""
    start = site.take_training_job()
    site.nodes[TRAINER].kill()
    site.release(start, "weak")
    site.nodes[TRAINER].start()
    site.wait_for_result(start)
    site.train("strong")


def kill_leader(site: Site) -> None:
    """Kill the leader just before a training job reports its result."""
    start, leader = site.take_training_job(), site.cluster.leader()
    leader.kill()
    site.train("strong", start)
    leader.start()
    site.train("weak")
    site.wait_for(lambda: leader.get("/status")["ready"], "the former leader to be ready")


def drain(site: Site) -> None:
    """Stop two training jobs in a row. Their partial models, which have no state, win their gating matches."""
    for _ in range(2):
        start = site.take_training_job()
        site.cluster.leader().post("/admin/drain", {"node_id": TRAINER, "deadline_seconds": 0.1}).raise_for_status()
        site.wait_for_promotion(start)
        site.cluster.leader().post("/admin/undrain", {"node_id": TRAINER}).raise_for_status()
    site.train("weak")


def storage_outage(site: Site) -> None:
    """Switch off the only node that has the states for so long that its files count as lost.

    The newest states belong to rejected models, so the champion does not protect them from retention.
    """
    site.train("weak")
    start = site.take_training_job()
    site.change_setting("controller/training", {"enabled": False})
    site.train("weak", start)
    site.wait_for(lambda: _is_idle(site), "self-play and the gating match to end")
    site.wait_for_replication()
    for name in (STORAGE, TRAINER):
        site.nodes[name].kill()
    lost_at_ms = _read_clock_ms(site) + DEAD_AFTER_MS + RETENTION_MARGIN_MS
    shutil.rmtree(site.nodes[TRAINER].folder)
    site.nodes[TRAINER].start()
    site.wait_for(lambda: _read_clock_ms(site) > lost_at_ms, "the files of the storage node to count as lost")
    site.change_setting("controller/training", {"enabled": True})
    site.wait_for(
        lambda: site.has_alert("training_state_unavailable") or site.has_new_start(),
        "an alert that training waits for its state",
    )
    site.nodes[STORAGE].start()
    site.wait_for_deletion()


def _is_idle(site: Site) -> bool:
    counts = site.status["work_queue"]["by_status"]
    return not any(counts.get(status) for status in ("pending", "claimed", "running"))


def _read_clock_ms(site: Site) -> int:
    return int(site.cluster.leader().get("/raft/state")["clock_ms"])


def restore(site: Site) -> None:
    """Take a backup during a training job, train on, lose all voters, and follow the manual's restore procedure."""
    backup, voter = str(site.folder / "cluster.backup"), site.nodes["v1"]
    start = site.take_training_job()
    site.run_command("cluster", "backup", backup, "--api", site.cluster.leader().url)
    site.train("weak", start)
    site.train("strong")
    site.train("weak")
    running_job = site.take_training_job().job  # This job is running when the voters are lost.
    site.oracle.forgotten_jobs.add(running_job)
    site.wait_for_replication()
    for node in [node for node in site.nodes.values() if node.role == "voter"]:
        node.kill()
        shutil.rmtree(node.folder)
    voter.cluster = voter.cluster.split(",")[0]
    site.run_command("cluster", "restore", backup, "--data-dir", str(voter.folder), "--cluster", voter.cluster)
    voter.start()
    api = ("--api", voter.url)

    def has_every_follower_reported() -> bool:
        cluster_id = site.status["cluster_id"]
        owners = (site.nodes[name].folder / "artifacts" / "cluster" for name in (STORAGE, TRAINER, PLAYER))
        return all(owner.read_text() == cluster_id for owner in owners)

    def have_lost_voters_died() -> bool:
        return all(voter.get(f"/peers/{name}")["peer"]["status"] == "dead" for name in ("v2", "v3"))

    site.wait_for(have_lost_voters_died, "the lost voters to be declared dead")
    for name in ("v2", "v3"):
        site.run_command("nodes", "retire", name, *api)
    site.wait_for(has_every_follower_reported, "the followers to join the restored cluster")
    site.wait_for(lambda: site.has_alert("orphaned_files"), "the alert about orphans")
    output = site.run_command("artifacts", "register", *api)
    for command in re.findall(r"`ringrift-node (models promote [^`]+)`", output):
        site.run_command(*command.split(), *api)
    site.wait_for_deletion()


#: `restore` leaves one voter, so it runs after the others.
FAULTS: dict[str, Callable[[Site], None]] = {
    "kill-job": kill_job,
    "kill-node": kill_node,
    "kill-leader": kill_leader,
    "drain": drain,
    "storage-outage": storage_outage,
    "restore": restore,
}
