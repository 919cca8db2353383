"""Tests of the demo cluster's ports, directories, display and final summary."""

from __future__ import annotations

import asyncio
import dataclasses
import io
import os
import signal
import socket
import subprocess
import sys
from pathlib import Path

import httpx
import msgspec
import pytest
from rich.console import Console

from executors.engines.extras import advise_on_extra
from executors.machine.cgroups import count_usable_cores
from ringrift_cluster.extensions.demo.cluster import (
    PORTS_PER_NODE,
    DemoClusterLayout,
    DemoError,
    NodeProcesses,
    load_or_create_cluster_layout,
)
from ringrift_cluster.extensions.demo.session import DemoOptions, _DemoSession, run_demo
from ringrift_cluster.extensions.demo.view import (
    ClusterSnapshot,
    GameThroughputMeter,
    Json,
    format_run_summary,
    get_untrained_and_champion_ratings,
    plot_rating_chart,
    render_screen,
)
from tests.support.messages import mentions
from tests.support.node_processes import free_block
from tests.support.preloaded import Preloaded
from tests.support.waiting import wait_until


def plan(voters: int = 3, followers: int = 2) -> DemoClusterLayout:
    """Return a plan with ports reserved for this test."""
    return DemoClusterLayout(free_block(PORTS_PER_NODE * (voters + followers)), voters, followers)


def ranking(generation: int, elo: float, status: str) -> Json:
    return {
        "participant": f"{generation}",
        "generation": generation,
        "elo": elo,
        "stderr": 30.0,
        "games": 100,
        "status": status,
    }


def snapshot(games: int = 0, in_play: int = 0, at_s: float = 0.0) -> ClusterSnapshot:
    totals = {"connect4_2p": {"games": games, "promotions": 1, "training_jobs": 2, "evaluation_games": 300}}
    status = {
        "leader_id": "voter-1",
        "term": 4,
        "applied": 99,
        "digest": "ab" * 32,
        "totals": totals,
        "work_queue": {"by_status": {"pending": 2, "failed": 1}},
        "stalled": None,
    }
    job = {
        "job": "selfplay-1.1",
        "work_type": "selfplay",
        "peer": "follower-1",
        "actual": "running",
        "counts": {"games": in_play},
        "total": {"games": 64},
    }
    peers = [{"peer": "voter-1", "role": "voter", "status": "alive", "address": "http://x", "facts": {"cpu_slots": 0}}]
    rankings = {
        "connect4_2p": [ranking(3, 900.0, "champion"), ranking(0, 410.0, "former"), ranking(-1, 400.0, "baseline")]
    }
    return ClusterSnapshot(status, peers, [job], rankings, at_s, "http://x")


def test_a_second_start_in_the_same_directory_keeps_the_ports(tmp_path: Path) -> None:
    folder = tmp_path / "demo"
    first = load_or_create_cluster_layout(folder, plan(), fresh=False)
    again = load_or_create_cluster_layout(folder, DemoClusterLayout(first.base_port + 1000, 5, 0), fresh=False)
    assert again == first


def test_taken_ports_move_a_new_cluster_to_the_next_block(tmp_path: Path) -> None:
    wanted = plan()
    with socket.create_server(("127.0.0.1", wanted.base_port)):
        made = load_or_create_cluster_layout(tmp_path / "demo", wanted, fresh=False)
    # Other programs may be using ports in the next block.
    blocks, beside = divmod(made.base_port - wanted.base_port, 100)
    assert blocks >= 1
    assert not beside


def test_shutdown_finds_the_workload_of_a_recently_crashed_node(tmp_path: Path) -> None:
    inside = tmp_path / "demo" / "follower-1" / "jobs" / "selfplay-1.1"
    sleeper = [sys.executable, "-c", "import sys; print(1, flush=True); sys.stdin.read()"]

    def start(name: str, folder: Path) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(
            sleeper,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env={**os.environ, name: str(folder)},
            start_new_session=True,
        )
        assert process.stdout is not None
        assert process.stdout.readline() == b"1\n"
        return process

    with (
        start("RINGRIFT_JOB_DIR", inside) as workload,
        start("RINGRIFT_KEEPER", inside) as shim,
        start("RINGRIFT_JOB_DIR", tmp_path / "demonstration") as stranger,
    ):
        # No node is running: the node that could stop these two processes is waiting for its restart.
        nodes = NodeProcesses(plan(), tmp_path / "demo", 1)
        assert nodes.stop() == []
        assert nodes.terminate_job_processes() == 2
        assert (workload.wait(5), shim.wait(5)) == (-signal.SIGTERM, -signal.SIGTERM)
        assert stranger.poll() is None
        stranger.kill()
    assert nodes.terminate_job_processes() == 0


@pytest.mark.system
def test_node_exits_if_its_parent_died_before_the_first_check(tmp_path: Path) -> None:
    port = free_block(2)
    with subprocess.Popen([sys.executable, "-c", ""]) as parent:
        parent.wait(10)
    command = [
        *(sys.executable, "-m", "ringrift_cluster", "serve", "--node-id", "a", "--cluster", f"a=127.0.0.1:{port}"),
        *("--data-dir", str(tmp_path / "a"), "--cpu-slots", "0", "--exit-with-parent", str(parent.pid)),
    ]
    log = tmp_path / "log"
    log.touch()
    node = Preloaded(command, log, os.environ)
    try:
        assert node.wait(60) == 0, log.read_text()
    finally:
        node.kill()
    assert "reason=parent_gone" in log.read_text()


@pytest.mark.system
def test_demo_ignores_credentials_of_another_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    token = tmp_path / "me"
    token.write_text("the token of somebody")
    monkeypatch.setenv("RINGRIFT_AUTH_TOKEN_FILE", str(token))
    for name in ("RINGRIFT_TLS_CA", "RINGRIFT_CONFIG", "RINGRIFT_P2P_ADVERTISE_HOST"):
        monkeypatch.setenv(name, "elsewhere")
    nodes = NodeProcesses(plan(voters=1, followers=0), tmp_path / "demo", 0)
    nodes.start()
    try:
        url = nodes.plan.node_url("voter-1")
        wait_until(lambda: httpx.get(f"{url}/status", timeout=5).raise_for_status(), nodes.read_log_tail("voter-1"))
    finally:
        nodes.stop()


def test_without_torch_the_demo_names_the_extra_and_starts_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("importlib.util.find_spec", lambda name: None)
    assert run_demo(DemoOptions(data_dir=tmp_path / "demo")) == 2
    assert advise_on_extra("demo") in capsys.readouterr().err
    assert not (tmp_path / "demo").exists()


@pytest.mark.parametrize("resumed", [True, False], ids=["an older plan", "taken ports"])
def test_a_demo_that_differs_from_its_flags_says_so(
    resumed: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    wanted = plan(1, 0)
    made = DemoClusterLayout(wanted.base_port + 100, 3 if resumed else 1, 0)
    if resumed:
        (tmp_path / "demo").mkdir()
        (tmp_path / "demo" / "cluster.json").touch()

    class Ended:
        def __init__(self, options: DemoOptions, nodes: NodeProcesses, console: Console) -> None:
            assert nodes.plan == made
            assert nodes.cpu_slots == count_usable_cores()

        async def run(self) -> int:
            return 0

    monkeypatch.setattr("importlib.util.find_spec", lambda name: object())
    monkeypatch.setattr("ringrift_cluster.extensions.demo.session._DemoSession", Ended)
    monkeypatch.setattr("ringrift_cluster.extensions.demo.session.load_or_create_cluster_layout", lambda *_: made)
    options = DemoOptions(data_dir=tmp_path / "demo", voters=1, followers=0, base_port=wanted.base_port)
    assert run_demo(options) == 0
    said = capsys.readouterr().out
    assert said.count("\n") == 1
    assert mentions(said, made.voters, made.base_port, wanted.base_port)
    assert ("--fresh" in said) == resumed
    assert run_demo(dataclasses.replace(options, given_options=frozenset({"--voters"}))) == (2 if resumed else 0)


def test_fresh_never_empties_a_directory_that_is_not_its_own(tmp_path: Path) -> None:
    folder = tmp_path / "precious"
    folder.mkdir()
    (folder / "thesis.txt").write_text("years of work")
    for fresh in (True, False):
        with pytest.raises(DemoError):
            load_or_create_cluster_layout(folder, plan(), fresh=fresh)
    assert (folder / "thesis.txt").exists()


def test_fresh_empties_what_an_earlier_start_made(tmp_path: Path) -> None:
    folder = tmp_path / "demo"
    load_or_create_cluster_layout(folder, plan(), fresh=False)
    (folder / "voter-1").mkdir()
    load_or_create_cluster_layout(folder, plan(), fresh=True)
    assert not (folder / "voter-1").exists()


def test_the_rate_never_falls_below_zero_when_a_job_is_lost() -> None:
    rate = GameThroughputMeter()
    for n, (games, in_play) in enumerate([(100, 20), (100, 40), (100, 0), (164, 10)]):
        rate.add_sample(snapshot(games, in_play, at_s=10.0 * n))
    assert rate.per_second == pytest.approx((174 - 120) / 30)


def test_the_gain_is_from_the_untrained_net_to_the_champion() -> None:
    assert get_untrained_and_champion_ratings(snapshot()) == {"connect4_2p": (410.0, 900.0)}
    text = format_run_summary(snapshot(5000), 300.0, [120.0, 250.0], ["voter-2 ended with signal 9"])
    assert mentions(text, "900 +490 120 250 1")


def test_the_screen_names_leader_jobs_ratings_and_pids() -> None:
    console = Console(width=120, record=True, file=io.StringIO())
    console.print(render_screen(snapshot(10, 5), 1.5, 61.0, ["voter-2 died"], {"voter-1": 4711, "voter-2": None}))
    shown = console.export_text()
    for word in ("voter-1", "4711", "selfplay-1.1", "900", "1:01", "voter-2 died"):
        assert word in shown


@pytest.mark.system
def test_the_chart_is_a_picture(tmp_path: Path) -> None:
    pytest.importorskip("matplotlib")
    path = plot_rating_chart(snapshot(), tmp_path)
    assert path is not None
    assert path.read_bytes().startswith(b"\x89PNG")
    assert plot_rating_chart(ClusterSnapshot(), tmp_path) is None


async def test_settings_are_proposed_again_when_the_new_cluster_has_no_feature_level_yet(tmp_path: Path) -> None:
    refused = {"type": "rejected", "code": "invalid", "detail": "needs feature level 2"}
    there = {"type": "rejected", "code": "conflict", "detail": "it is at version 1"}
    answers = [[{"type": "done"}, refused], [there, {"type": "done"}]]

    def answer(request: httpx.Request) -> httpx.Response:
        proposed = {"index": 1, "term": 1, "results": answers.pop(0)}
        return httpx.Response(200, stream=httpx.ByteStream(msgspec.msgpack.encode(proposed)))

    session = _DemoSession(DemoOptions(), NodeProcesses(DemoClusterLayout(50_000, 1, 0), tmp_path, 1), Console())
    session._progress.started_s = asyncio.get_running_loop().time()
    async with httpx.AsyncClient(transport=httpx.MockTransport(answer)) as http:
        await session._apply_demo_settings(http)
    assert answers == []
