"""The manual's recipes for Weights & Biases work on a real node, with the real `wandb` package in offline mode."""

from __future__ import annotations

import csv
import json
import os
import re
import struct
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.node_commands import cli
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long("test-trainers")]

MANUAL = Path(__file__).parents[3] / "docs" / "training" / "loss-curves.md"
CONFIG = "connect-four"
API_KEY = "0123456789" * 4
HEADER_BYTES, BLOCK_BYTES = 7, 32_768
WHOLE_RECORD, LAST_FRAGMENT = 1, 4


def read_example(marker: str) -> str:
    blocks = re.findall(r"^ *```\w+\n(.*?)^ *```", MANUAL.read_text(), re.DOTALL | re.MULTILINE)
    (example,) = (block for block in blocks if marker in block)
    return textwrap.dedent(example)


def read_records(path: Path) -> Iterator[Any]:
    """Yield the records of an offline run, which `wandb` stores in LevelDB's log format and has no reader for."""
    from wandb.proto.wandb_internal_pb2 import Record

    data, offset, payload = path.read_bytes(), HEADER_BYTES, b""
    while offset < len(data):
        if (padding := -offset % BLOCK_BYTES) < HEADER_BYTES:
            offset += padding
        _checksum, length, kind = struct.unpack_from("<IHB", data, offset)
        offset += HEADER_BYTES + length
        payload += data[offset - length : offset]
        if kind in (WHOLE_RECORD, LAST_FRAGMENT):
            yield Record.FromString(payload)
            payload = b""


def read_offline_runs(folder: Path) -> list[tuple[Any, list[dict[str, Any]]]]:
    """Return the description and the logged rows of each run."""
    runs = []
    for path in folder.glob("wandb/offline-run-*/*.wandb"):
        records = list(read_records(path))
        rows = [
            {item.key or ".".join(item.nested_key): json.loads(item.value_json) for item in record.history.item}
            for record in records
            if record.HasField("history")
        ]
        runs.append((next(record.run for record in records if record.HasField("run")), rows))
    return runs


def create_project(project: Path) -> None:
    """Create the starter project with the manual's training stage, and a trainer that also records its key."""
    cli("init", str(project))
    manifest, trainer = project / "ringrift.toml", project / "train.py"
    stage = read_example("WANDB_RUN_GROUP").replace('"online"', '"offline"')
    manifest.write_text(re.sub(r"^\[training\].*?\n\n", f"{stage}\n", manifest.read_text(), flags=re.S | re.M))
    record_key = 'import os\nPath(os.environ["WANDB_DIR"], "key").write_text(os.environ.get("WANDB_API_KEY", ""))\n'
    trainer.write_text(trainer.read_text() + read_example("wandb.init()") + record_key)


def test_the_recipes_log_the_runs_losses_and_ratings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("trial", "jobs", "copy"):
        (tmp_path / name).mkdir()
    monkeypatch.delenv("WANDB_API_KEY", raising=False)
    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("WANDB_ERROR_REPORTING", "false")
    monkeypatch.setenv("WANDB_DIR", str(tmp_path / "trial"))
    for name in ("WANDB_CACHE_DIR", "WANDB_CONFIG_DIR", "WANDB_DATA_DIR"):
        monkeypatch.setenv(name, str(tmp_path / "home"))
    monkeypatch.setenv("PATH", f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}")
    secrets = tmp_path / "programs.env"
    secrets.touch(0o600)
    secrets.write_text(f"WANDB_API_KEY={API_KEY}\nWANDB_DIR={tmp_path / 'jobs'}\n")
    create_project(tmp_path / "project")
    cluster = TestCluster(tmp_path / "cluster", voters=1)
    cluster.configure_nodes()
    voter = cluster.nodes["v1"]
    cluster.nodes["f1"].flags += ("--program-env-file", str(secrets))
    monkeypatch.setenv("RINGRIFT_API", voter.url)
    try:
        cluster.start_nodes()
        cli("pause")  # No model may be trained before the limit is set.
        cli("projects", "add", str(tmp_path / "project"), "--no-gpus")
        cli("pause", CONFIG, "--after-generations", "2")
        cli("resume")
        wait_until(lambda: voter.get(f"/configs/{CONFIG}")["paused"], "the pause after two generations", 300.0)
        environment = {**os.environ, "WANDB_DIR": str(tmp_path / "copy")}
        subprocess.run([sys.executable, "-c", read_example("define_metric"), CONFIG], env=environment, check=True)
        losses = [float(row["value"]) for row in csv.DictReader(cli("losses", CONFIG, "--csv").splitlines())]
        generations = [model["generation"] for model in voter.get("/elo/history")["configs"][CONFIG]]
        assert API_KEY not in json.dumps(voter.get("/state/dump"))
    finally:
        cluster.stop()

    assert read_offline_runs(tmp_path / "trial") == []
    assert (tmp_path / "jobs" / "key").read_text() == API_KEY
    job_runs = read_offline_runs(tmp_path / "jobs")
    assert len({run.display_name for run, _ in job_runs}) == 2
    for run, rows in job_runs:
        assert (run.project, run.run_group, [row["loss"] for row in rows]) == ("self-play", CONFIG, [0.5])
        assert run.display_name.startswith(f"training-{CONFIG}-")

    ((_, rows),) = read_offline_runs(tmp_path / "copy")
    assert len(losses) == 6
    assert [(row["training_step"], row["losses/loss"]) for row in rows[:6]] == list(enumerate(losses, 1))
    assert [row["generation"] for row in rows if "elo" in row] == generations == [0, 1, 2]
