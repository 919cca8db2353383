"""Runs `ringrift-node train GAME --gpu` on a new local node, and reports its jobs and the GPU's busy time."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path

from ringrift_cluster.client import Client, ClientError
from ringrift_cluster.protocol.jobs import JobFilter
from statemachine.schema.jobs import Job
from tests.bench.gpu.programs import CONFIG
from tests.bench.gpu.sampler import format_load, format_peak_memory, sample_gpu

POLL_INTERVAL_S = 1.0
STOP_TIMEOUT_S = 120


def measure_run(game: str, gpu_index: int, seconds: float, port: int, folder: Path, champion: Path) -> None:
    """Print the figures of a run, and save its last champion."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RINGRIFT_")}
    environment |= {"RINGRIFT_DATA_DIR": str(folder / "node"), "RINGRIFT_PORT": str(port)}
    command = [sys.executable, "-m", "ringrift_cluster"]
    train = [*command, "train", game, "--gpu", "--config", CONFIG]
    log_path, api = folder / "train.log", f"http://127.0.0.1:{port}"
    with (
        log_path.open("w") as log,
        sample_gpu(gpu_index) as samples,
        subprocess.Popen(train, env=environment, stdout=log, stderr=log) as process,
        Client(api, retry_s=0) as client,
    ):
        try:
            promotions_s, origin_ms = _watch_promotions(client, process, seconds)
            if process.poll() is not None:
                sys.exit(f"train has ended with code {process.returncode}:\n{log_path.read_text()}")
            run_samples, jobs = list(samples), client.jobs(JobFilter(ended=True, limit=500))
            if promotions_s:
                download = [*command, "models", "get", CONFIG, "--out", str(champion), "--api", api]
                subprocess.run(download, env=environment, check=True, stdout=subprocess.DEVNULL)
        finally:
            process.terminate()
            process.wait(STOP_TIMEOUT_S)
    for job in sorted([*jobs.ended_jobs, *jobs.active_jobs], key=lambda job: job.granted_at_ms):
        from_s, to_s = (job.granted_at_ms - origin_ms) / 1000, (job.finished_at_ms - origin_ms) / 1000
        to_s = to_s if job.finished_at_ms else seconds
        print(f"  {from_s:4.0f} to {to_s:4.0f} s  {format_load(run_samples, from_s, to_s)}  {_describe_job(job)}")
    print(f"Promotions after {', '.join(f'{at_s:.0f}' for at_s in promotions_s) or 'more than ' + str(seconds)} s")
    if promotions_s:
        print(f"From the first promotion on: {format_load(run_samples, promotions_s[0])}")
    print(f"Whole run: {format_load(run_samples)}, at most {format_peak_memory(run_samples)}")


def _watch_promotions(client: Client, process: subprocess.Popen[bytes], seconds: float) -> tuple[list[float], float]:
    """Return the seconds until each promotion of a trained model, and the cluster's time at the command's start."""
    started_s, promotions_s, origin_ms = time.monotonic(), list[float](), 0.0
    while time.monotonic() - started_s < seconds and process.poll() is None:
        time.sleep(POLL_INTERVAL_S)
        try:
            overview = client.overview()
        except ClientError:
            continue  # The node is still starting.
        elapsed_s = time.monotonic() - started_s
        origin_ms = overview.clock_ms - 1000 * elapsed_s
        promotions_s += [elapsed_s] * (sum(row.promotions for row in overview.configs) - len(promotions_s))
    return promotions_s, origin_ms


def _describe_job(job: Job) -> str:
    counts = ", ".join(f"{job.counts[name]:,} {name}" for name in ("games", "steps") if name in job.counts)
    graphs = job.metrics.get("cuda_graphs", "on")
    notes = [job.actual.value, counts, job.error, "" if graphs == "on" else f"CUDA graphs {graphs}"]
    return f"{job.work_type}: {'; '.join(filter(None, notes))}"
