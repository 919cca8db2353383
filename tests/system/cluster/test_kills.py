"""kill -9 of everything in turn: nothing acknowledged is lost, nothing counts twice, nothing leaks."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil
import pytest

from statemachine.commands.cluster import ChangeSetting
from statemachine.settings import codec as settings_codec
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.settings.templates import Template
from tests.support.background_load import submit_in_background
from tests.support.node_processes import WORKLOAD, NodeProcess, TestCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.cluster


def add(node: NodeProcess, work: str, games: int, release: Path) -> None:
    """Add an item whose program runs until the file `release` exists."""
    script = f'until [ -e {release} ]; do sleep 0.1; done; exec "$@"'
    workload = ("{python}", str(WORKLOAD), "--games", str(games), "--seconds", "0.1", "--name", "{work}")
    template = Template(argv=("sh", "-c", script, "sh", *workload), require_counts=("games",))
    node.propose(ChangeSetting(f"template/{work}", settings_codec.encode(template)))
    answer = node.post("/work/add", {"work_id": work, "work_type": "selfplay", "template": work})
    assert answer.is_success, answer.text


def work_of(node: NodeProcess, work: str) -> dict[str, Any]:
    row: dict[str, Any] = node.get(f"/work/{work}")["work"]
    return row


def workload_of(work: str) -> psutil.Process | None:
    """Return the stub process that is running for an item, or None."""
    for process in psutil.process_iter(["cmdline"]):
        line = process.info["cmdline"] or []
        # The shell's forks have its command line until they run `sleep`.
        with suppress(psutil.NoSuchProcess):
            if line[:1] == ["sh"] and work in line and process.parent().cmdline() != line:
                return process
    return None


def all_games(node: NodeProcess) -> int:
    return sum(t["games"] for t in node.get("/status")["totals"].values())


@pytest.mark.smoke
def test_acknowledged_work_survives_the_death_of_the_leader_and_counts_once(cluster: TestCluster) -> None:
    follower = cluster.nodes["f1"]
    before = all_games(follower)
    with submit_in_background(follower, "k", "selfplay") as taken:
        wait_until(lambda: len(taken) > 20, "some acknowledged items")
        leader = cluster.leader()
        leader.kill()
        at_kill = len(taken)
        wait_until(lambda: len(taken) > at_kill + 20, "work to be taken again after the leader died")
    leader.start()
    wait_until(lambda: leader.get("/status")["ready"], "the killed voter to come back", 60.0)
    cluster.wait_for_same_digest()
    known = {w["spec"]["work"] for w in _all_work(leader)}
    assert set(taken) <= known
    assert all_games(follower) == before


def _all_work(node: NodeProcess) -> list[dict[str, Any]]:
    return list(node.get("/state/dump?table=work")["tables"]["work"].values())


#: The player whose name comes first wins every game.
ARENA = """import sys, time
a, b, groups = sys.argv[1:]
time.sleep(0.5)
print(2 * int(groups) * (a < b), "wins,", 2 * int(groups) * (a > b), "losses")"""


def test_a_tournament_goes_on_when_the_leader_is_killed_in_the_middle_of_a_round(cluster: TestCluster) -> None:
    stage = Stage(template="arena")
    game = GameConfig(stage, Selfplay(stage), Training(stage), Gate(stage), enabled=False)
    words = ("{python}", "-I", "-S", "-c", ARENA, "{participant_a}", "{participant_b}", "{groups}")
    arena = Template(argv=words, summary=r"(?P<wins>\d+) wins, (?P<losses>\d+) losses")
    leader = cluster.leader()
    settings = (
        ChangeSetting("template/arena", settings_codec.encode(arena)),
        ChangeSetting("config/go9_2p", settings_codec.encode(game)),
    )
    leader.propose(*settings)
    follower = cluster.nodes["f1"]
    body = {"tournament_id": "cup", "config": "go9_2p", "players": "f,e,d,c,b,a", "format": "double-elimination"}
    wait_until(lambda: follower.post("/tournament/start", body).is_success, "the follower to know the config", 30.0)
    wait_until(lambda: follower.get("/tournament/bracket")["matches_done"] > 2, "a match to be over", 60.0)
    leader.kill()
    seen = wait_until(lambda: _ended(follower), "the tournament to end", 120.0)
    assert (seen["status"], seen["reason"]) == ("completed", "")
    assert [place["player"] for place in seen["standings"][:2]] == ["a", "b"]
    assert {place["games"] % 20 for place in seen["standings"]} == {0}, "a match was played twice"
    leader.start()
    wait_until(lambda: leader.get("/status")["ready"], "the killed voter to come back", 60.0)


def _ended(node: NodeProcess) -> dict[str, Any] | None:
    seen: dict[str, Any] = node.get("/tournament/bracket")
    return seen if seen["status"] != "running" else None


@pytest.mark.smoke
def test_a_job_outlives_its_node_process_and_is_adopted(cluster: TestCluster, tmp_path: Path) -> None:
    node = cluster.nodes["f1"]
    add(node, "adopted", games=30, release=tmp_path / "release")
    running = wait_until(lambda: workload_of("adopted"), "the workload to run")
    wait_until(lambda: work_of(node, "adopted")["status"] == "running", "the item to be running")
    node.kill()
    assert running.is_running()
    node.start()
    wait_until(lambda: "event=adopted jobs=1" in node.log, "the job to be adopted", 60.0)
    (tmp_path / "release").touch()
    wait_until(lambda: work_of(node, "adopted")["status"] == "completed", "the adopted job to be counted", 60.0)
    row = work_of(node, "adopted")
    assert row["grants"] == 1, "it was the same attempt, not a second one"
    assert row["counts"]["games"] == 30
    assert not running.is_running()


def test_a_killed_workload_is_tried_again_and_its_games_count_once(cluster: TestCluster, tmp_path: Path) -> None:
    node = cluster.nodes["f1"]
    before = all_games(node)
    add(node, "murdered", games=20, release=tmp_path / "release")
    victim = wait_until(lambda: workload_of("murdered"), "the workload to run")
    wait_until(lambda: work_of(node, "murdered")["status"] == "running", "the item to be running")
    os.kill(victim.pid, signal.SIGKILL)
    (tmp_path / "release").touch()
    wait_until(lambda: work_of(node, "murdered")["status"] == "completed", "the second attempt to be counted", 60.0)
    assert work_of(node, "murdered")["grants"] == 2
    assert all_games(node) - before == 20


def test_stopped_leader_transfers_leadership_and_exits_within_10_seconds(cluster: TestCluster) -> None:
    leader = cluster.leader()
    term = leader.get("/status")["term"]
    assert leader.terminate(timeout_s=10.0) == 0
    heir = cluster.leader(besides=leader.name)
    assert heir.get("/status")["term"] > term
    assert "leadership_handed_over" in leader.log
    leader.start()
    wait_until(lambda: leader.get("/status")["ready"], "the voter to come back", 60.0)
    cluster.wait_for_same_digest()


def test_all_voters_killed_at_once_lose_nothing_acknowledged(cluster: TestCluster) -> None:
    node = cluster.nodes["f1"]
    for n in range(20):
        assert node.post("/work/add", {"work_id": f"all{n}", "work_type": "validation"}).is_success
    voters = [n for n in cluster.nodes.values() if n.role == "voter"]
    for voter in voters:
        voter.kill()
    for voter in voters:
        voter.start()
    cluster.leader()
    for voter in voters:
        wait_until(lambda voter=voter: voter.get("/status")["ready"], f"{voter.name} to be ready", 60.0)
    known = {w["spec"]["work"] for w in _all_work(voters[0])}
    assert {f"all{n}" for n in range(20)} <= known
    cluster.wait_for_same_digest()


def test_idle_cluster_leaves_no_job_processes(cluster: TestCluster) -> None:
    node = cluster.nodes["f1"]
    wait_until(lambda: node.get("/jobs")["active_total"] == 0, "all jobs to end")

    def leftovers() -> list[list[str]]:
        lines = (process.info["cmdline"] or [] for process in psutil.process_iter(["cmdline"]))
        return [line for line in lines if f"{cluster.folder}/" in " ".join(line) and "serve" not in line]

    wait_until(lambda: not leftovers(), "the shims to exit")
