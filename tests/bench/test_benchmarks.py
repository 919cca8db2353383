"""Smoke tests of the benchmarks. The measured values are not asserted."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

import httpx
import pytest
from starlette.responses import PlainTextResponse

from tests.bench import (
    cluster,
    etcd,
    feed,
    gpu_feed_openspiel,
    heartbeats,
    interfaces,
    interfaces_rows,
    job_cache,
    large_files,
    project_packages,
    releases,
    small_files,
    write_cost,
)
from tests.bench.gpu_feed_job import Event
from tests.bench.gpu_feed_replay import SimulatedGpu, replay_shared_job
from tests.bench.interfaces_link import open_link
from tests.bench.results import Results
from tests.support.gpu_cards import L4
from tests.support.http_server import serve_app
from tests.support.node_processes import free_ports
from tests.support.simulated_cuda import simulate_cuda_machine
from tests.support.wheels import configure_air_gapped_machine, write_wheel


def test_table_compares_results_and_lists_missing_measurements() -> None:
    results = Results()
    results.record("propose.64.per_s", 15_000.0)
    results.record("etcd.64.per_s", 7_500.0)
    results.record("propose.1.p50_ms", 2.0)
    results.record("etcd.1.p50_ms", 1.0)
    results.not_measured("PostgreSQL is not installed")
    table = results.table().splitlines()
    assert "| in process, 64 in flight | 15,000 /s | 7,500 /s | 2.00 x |" in table
    assert "| in process, one client, p50 | 2.00 ms | 1.00 ms | 2.00 x |" in table
    assert not any("cycles" in line for line in table)
    assert table[-1] == "Not measured: PostgreSQL is not installed"


def test_every_interface_is_timed_or_has_a_reason() -> None:
    assert interfaces_rows.find_unlisted_interfaces() == [], "add them to tests/bench/interfaces_rows.py"
    assert "#nodes" in interfaces_rows.list_view_addresses()


def test_the_link_counts_the_connection_and_each_sequential_request() -> None:
    with (
        serve_app(PlainTextResponse("x" * 100_000)) as url,
        open_link(httpx.URL(url).port, round_trip_s=0) as link,
        httpx.Client(trust_env=False) as http,
    ):
        assert [len(http.get(link.url).text) for _ in range(3)] == [100_000] * 3
        assert link.traffic.round_trips == 4
        assert link.traffic.count_compressed_bytes() < 300_000 < link.traffic.count_bytes()
        link.start_counting()
        http.get(link.url)
        assert link.traffic.round_trips == 1


@pytest.mark.cluster
@pytest.mark.long("test-benchmarks")
def test_every_command_and_client_read_of_the_interfaces_benchmark_succeeds() -> None:
    results = interfaces.main(["--clusters", "small", "--delays-ms", "0", "--rows", "^(?!dashboard )"])
    assert [result for result in results if result.measurements[0].problem] == []


def test_the_replay_of_search_processes_is_limited_by_the_slowest_resource() -> None:
    # Two halves of the games take turns. Each call has 320 positions and takes 32 ms of search.
    events = [Event(0.032, 0, 320)]
    for call in range(1, 200):
        events += [Event(0.032, call, 320), Event(0, call - 1, 0)]
    fast_gpu, slow_gpu = SimulatedGpu(1e6, 8192), SimulatedGpu(1e4, 8192)
    assert replay_shared_job(fast_gpu, events, 7, 1e-6).duration_s == pytest.approx(200 * 0.032, rel=0.07)
    assert replay_shared_job(slow_gpu, events, 7, 1e-6).duration_s == pytest.approx(7 * 200 * 0.032, rel=0.03)
    assert replay_shared_job(fast_gpu, events, 7, 1e-4).duration_s == pytest.approx(7 * 200 * 0.032, rel=0.07)


@pytest.mark.cluster
@pytest.mark.long("test-benchmarks")
def test_the_gpu_benchmark_runs_on_a_simulated_gpu(tmp_path: Path) -> None:
    parts = ["run", "training", "inference", "match", "selfplay"]
    sizes = ["--game=tic_tac_toe", "--minutes=0.5", "--steps=40", "--games=8", f"--port={free_ports(2)[0]}"]
    environment = os.environ | simulate_cuda_machine(tmp_path, L4)
    command = [sys.executable, "-m", "tests.bench.gpu", *parts, *sizes]
    output = subprocess.check_output(command, env=environment, text=True, timeout=900)
    assert [line.removeprefix("== ") for line in output.splitlines() if line.startswith("== ")] == parts


@pytest.mark.long("test-benchmarks")
def test_the_gpu_feed_benchmark_compares_an_openspiel_job_with_the_release(tmp_path: Path) -> None:
    pytest.importorskip("pyspiel")
    share_games = gpu_feed_openspiel.record_jobs("tic_tac_toe", tmp_path, job_games=70, batch=None, depth=None)
    assert gpu_feed_openspiel.report_comparison("tic_tac_toe", tmp_path, share_games, startup_s=10) > 0


@pytest.mark.long("test-benchmarks")
@pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")
def test_the_client_of_etcd_puts() -> None:
    with tempfile.TemporaryDirectory() as folder:
        servers = etcd.EtcdCluster(Path(folder))
        try:
            for name in "abc":
                servers.start(name)
            port = servers.ports[servers.leader()]
            assert asyncio.run(etcd.puts(port, 64, 0.3))
        finally:
            servers.stop()


@pytest.mark.cluster
@pytest.mark.long("test-benchmarks")
def test_the_loads_of_a_cluster_run(monkeypatch: pytest.MonkeyPatch) -> None:
    results = Results()
    with cluster.voters() as one:
        for part in (cluster, feed, heartbeats):
            monkeypatch.setattr(part, "voters", lambda: _Lent(one))
        cluster.run(results, 0.3)
        feed.run(results, 1.0, followers=20)
        heartbeats.run(results, 1.0, peers=300)
    assert {"http.64.per_s", "http.batch.cycles_per_s", "feed.arrival_p99_ms", "heartbeats.cpu_percent"} <= set(
        results.figures
    )


@pytest.mark.cluster
@pytest.mark.long("test-benchmarks")
def test_the_small_file_benchmark_compares_both_releases(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(small_files, "SETTLE_S", 0.1)
    monkeypatch.setattr(small_files, "IDLE_S", 0.1)
    with releases.unpack_baseline() as baseline:
        rows = small_files.compare_releases(baseline, file_count=20, rounds=1, limit_s=10.0)
    assert len(rows) >= 6


@pytest.mark.cluster
@pytest.mark.long("test-benchmarks")
@pytest.mark.skipif(not Path("/proc/self/clear_refs").exists(), reason="the peak memory is read from Linux's /proc")
def test_the_large_files_benchmark_runs_all_operations() -> None:
    baseline_rounds, current_rounds = large_files.main(["--mib", "9", "--rounds", "1"]).values()
    assert {"fetch", "push"} <= baseline_rounds[0].operations.keys()
    assert {"push", "job directory", "cluster restore", "checkpoint"} <= current_rounds[0].operations.keys()


@pytest.mark.cluster
@pytest.mark.long("test-benchmarks")
def test_the_cost_of_a_write_is_compared_with_the_release(capsys: pytest.CaptureFixture[str]) -> None:
    write_cost.compare_releases(clients=1, rounds=1, seconds=0.5, probe_count=2)
    assert capsys.readouterr().out.count("0.4.0") == 2


@pytest.mark.cluster
@pytest.mark.long("test-benchmarks")
@pytest.mark.parametrize(
    "command_line",
    [
        "tests.bench.million --items 2000 --seconds 0.5",
        "tests.bench.state_machine",
        "tests.bench.same_dice einstein_wurfelt_nicht --pairs 20",
        "tests.bench.api_requests",
        "tests.bench.short_jobs --rounds 1 --jobs 10 --runs 1 --seconds 0.5",
        "tests.bench.aged_state",
        "tests.bench.transfers_and_listings --rounds 1 --remote-files 3 --files 20 --log-mb 1 --jobs 200",
        "tests.bench.aged_state --workload project --machines 10 --days 1 --followers 1",
    ],
)
def test_a_benchmark_with_its_own_table_runs(command_line: str) -> None:
    command = [sys.executable, "-m", *command_line.split()]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr


@pytest.mark.cluster
@pytest.mark.long("test-benchmarks")
def test_the_job_cache_benchmark_times_each_job(tmp_path: Path) -> None:
    program = tmp_path / "program.py"
    program.touch()
    timings = job_cache.measure_jobs(sys.executable, program, rounds=1)
    assert [len(rounds) for rounds in timings.values()] == [1] * 2 * len(job_cache.VARIANTS)


def test_disk_use_counts_a_hard_link_once_and_follows_no_symbolic_link(tmp_path: Path) -> None:
    measured, outside = tmp_path / "measured", tmp_path / "outside"
    for directory in (measured, outside):
        directory.mkdir()
        (directory / "file").write_bytes(os.urandom(1_000_000))
    (measured / "hard-link").hardlink_to(measured / "file")
    (measured / "symbolic-link").symlink_to(outside)
    assert project_packages.measure_disk_bytes(measured) == pytest.approx(1_000_000, rel=0.1)


@pytest.mark.cluster
@pytest.mark.long("test-benchmarks")
def test_the_packages_benchmark_runs_each_case(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wheels = configure_air_gapped_machine(tmp_path, monkeypatch)
    for name in ("torch", "numpy", project_packages.ADDED_PACKAGE, project_packages.SECOND_PROJECT_PACKAGE):
        write_wheel(wheels, name, "2.13.0")
    table = project_packages.main(["--systems", "current", "0.8.0", "--nodes", "1", "--edits", "1", "--rounds", "1"])
    assert all("current" in cells for cells in table.rows.values())
    assert {"Edit, new process: all nodes", "Job start"} <= {row for row in table.rows if "0.8.0" in table.rows[row]}


class _Lent:
    """Wraps a running cluster without stopping it."""

    def __init__(self, one: cluster.TestCluster) -> None:
        self._one = one

    def __enter__(self) -> cluster.TestCluster:
        return self._one

    def __exit__(self, *exc: object) -> None: ...
