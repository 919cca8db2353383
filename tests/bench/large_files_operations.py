"""The operations that the benchmark `large_files` measures."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import httpx

from executors.storage.store import BlobStore
from statemachine.commands.artifacts import ForgetArtifact, RegisterArtifact
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.work import AddWork
from statemachine.types import Input, Needs
from tests.bench.releases import Release
from tests.support.node_processes import NodeProcess, TestCluster
from tests.support.waiting import wait_until

JOB_PROGRAM = Path(__file__).with_name("large_files_job.py")
TIMEOUT_S = 600.0
POLL_S = 0.25
CONFIG = "bench"
#: Runs a command and prints its peak memory in KiB. A direct child of the benchmark would inherit the benchmark's peak.
_PEAK_MEMORY_SCRIPT = """
import resource, subprocess, sys
subprocess.run(sys.argv[1:], check=True, stdout=subprocess.DEVNULL)
print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss)
"""


class SourceFile(NamedTuple):
    path: Path
    digest: str
    size_bytes: int


class Operations:
    """Moves a file through a cluster. v1 is the storage node, and f1 accepts no connections from other nodes."""

    def __init__(
        self,
        release: Release,
        cluster: TestCluster,
        source: SourceFile,
        measure: Callable[[str], AbstractContextManager[None]],
        client_environment: Mapping[str, str] = {},
    ) -> None:
        self._release = release
        self._cluster = cluster
        self._source = source
        self._measure = measure
        self._environment = {**os.environ, **client_environment}
        self._voter = cluster.nodes["v1"]
        #: The peak memory of each command line process in bytes, by operation.
        self.command_peaks: dict[str, int] = {}

    def fetch(self) -> None:
        self._replicate("fetch", self._cluster.nodes["v2"], push_after_ms=3_600_000)

    def push(self) -> None:
        self._replicate("push", self._cluster.nodes["f1"], push_after_ms=0)

    def delete(self) -> None:
        """Delete the copies that `fetch` and `push` have made, as eviction does."""
        with self._measure("delete two copies"):
            for name in ("fetch", "push"):
                (self._cluster.folder / name).unlink()
            time.sleep(1.0)  # The file system frees the blocks with its next commit.

    def copy_through_bucket(self, bucket: str) -> None:
        """Let the voter upload the file, lose its copy and download the file again."""
        node, digest = self._voter, self._source.digest
        self._set_replication(copies=2)
        with self._measure("bucket upload"):
            self._add_source_file(node)
            self._wait_for_holder(digest, bucket)
        self._set_replication(copies=0)
        self._delete_copies(digest)
        with self._measure("bucket download"):
            with suppress(httpx.HTTPStatusError):  # The node responds with 503 and starts to fetch the file.
                node.get(f"/artifacts/{digest}")
            _poll(_get_stored_path(node, digest).exists, "the download")

    def run_jobs(self) -> None:
        """Store a file and a directory on the voter, and unpack the directory there."""
        self._set_replication(copies=0)
        unsynced_copy = self._cluster.folder / "unsynced"
        shutil.copyfile(self._source.path, unsynced_copy)
        self._run_job("output", unsynced_copy)
        unsynced_copy.unlink()
        self._forget(self._source.digest)
        self._run_job("directory", self._source.path)
        (digest,) = self._list_digests("file")
        self._run_job("input", self._source.path, Input("directory", digest))
        self._forget(digest)

    def replicate_checkpoint(self) -> None:
        """Replicate the checkpoint of a job on f1. The job runs until the cluster stops."""
        self._set_replication(copies=0, checkpoint_copies=1)
        self._voter.propose(ChangeSetting("timing", '{"checkpoint_ms": 1000}'))
        with self._measure("checkpoint"):
            self._add_job("checkpoint", self._source.path, "f1")
            (digest,) = _poll(partial(self._list_digests, "checkpoint"), "a checkpoint")
            self._wait_for_holder(digest, "v1")

    def run_commands(self) -> None:
        """Import a model, download it through another voter, back it up and restore the backup."""
        source, directory = self._source, self._cluster.folder
        download, backup = directory / "download", directory / "backup"
        self._set_replication(copies=0)
        to_v1 = ("--api", self._voter.url)
        to_v2 = ("--api", self._cluster.nodes["v2"].url)
        self._run_command("models add", CONFIG, str(source.path), "--force", *to_v1)
        self._run_command("models get", CONFIG, source.digest, "--out", str(download), *to_v2)
        download.unlink()
        self._delete_copies(source.digest, keep="v1")
        self._run_command("cluster backup", str(backup), "--allow-missing", *to_v1)
        assert backup.stat().st_size > source.size_bytes
        restored = ("--data-dir", str(directory / "restored"), "--cluster", "r=127.0.0.1:8770")
        self._run_command("cluster restore", str(backup), *restored)
        backup.unlink()
        shutil.rmtree(directory / "restored")

    def _replicate(self, name: str, holder: NodeProcess, *, push_after_ms: int) -> None:
        self._set_replication(copies=1, push_after_ms=push_after_ms)
        with self._measure(name):
            self._add_source_file(holder)
            self._wait_for_holder(self._source.digest, "v1")
        _get_stored_path(self._voter, self._source.digest).rename(self._cluster.folder / name)
        self._forget(self._source.digest)

    def _set_replication(self, *, copies: int, checkpoint_copies: int = 0, **rules: object) -> None:
        setting = {"copies": {"default": copies, "checkpoint": checkpoint_copies}, "collect_ms": 500, **rules}
        self._voter.propose(ChangeSetting("artifacts", json.dumps(setting)))

    def _add_source_file(self, node: NodeProcess) -> None:
        source = self._source
        path = _get_stored_path(node, source.digest)
        path.parent.mkdir(exist_ok=True)
        os.link(source.path, path)
        self._voter.propose(RegisterArtifact(source.digest, source.size_bytes, "file", "", node.name))

    def _wait_for_holder(self, digest: str, holder: str) -> None:
        path = f"/artifacts/{digest}/info"
        _poll(lambda: holder in self._voter.get(path)["artifact"]["holders"], f"a copy on {holder}")

    def _list_digests(self, kind: str) -> list[str]:
        return [row["digest"] for row in self._voter.get(f"/artifacts?kind={kind}")["artifacts"]]

    def _forget(self, digest: str) -> None:
        self._voter.propose(ForgetArtifact(digest))
        self._delete_copies(digest)

    def _delete_copies(self, digest: str, keep: str = "") -> None:
        for node in self._cluster.nodes.values():
            if node.name != keep:
                _get_stored_path(node, digest).unlink(missing_ok=True)

    def _add_job(self, mode: str, source: Path, node: str, *inputs: Input) -> None:
        template = {"argv": ["{python}", "-I", "-S", str(JOB_PROGRAM), "{mode}", "{source}"]}
        self._voter.propose(ChangeSetting("template/large", json.dumps(template)))
        params = {"mode": mode, "source": str(source)}
        needs = Needs(peers=(node,))
        self._voter.propose(AddWork(mode, "bench", template="large", params=params, inputs=inputs, needs=needs))

    def _run_job(self, mode: str, source: Path, *inputs: Input) -> None:
        def has_ended() -> bool:
            item = self._voter.get(f"/work/{mode}")["work"]
            assert item["status"] != "failed", item
            return bool(item["status"] == "completed")

        with self._measure(f"job {mode}"):
            self._add_job(mode, source, "v1", *inputs)
            _poll(has_ended, f"the job {mode}")
            _poll(lambda: not any(self._voter.folder.glob("jobs/*/inputs")), "the deletion of the job's files")

    def _run_command(self, name: str, *arguments: str) -> None:
        command = [sys.executable, "-c", _PEAK_MEMORY_SCRIPT, *self._release.build_command(*name.split(), *arguments)]
        with self._measure(name):
            peak_kib = subprocess.check_output(command, env=self._environment, timeout=TIMEOUT_S)
        self.command_peaks[name] = int(peak_kib) * 1024


def _get_stored_path(node: NodeProcess, digest: str) -> Path:
    return BlobStore(node.folder / "artifacts").path_for_digest(digest)


def _poll[T](condition: Callable[[], T], description: str) -> T:
    return wait_until(condition, description, TIMEOUT_S, interval_s=POLL_S)
