"""Serves the requests of one SSH connection over standard input and output."""

from __future__ import annotations

import os
import platform
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, BinaryIO

from executors.jobs.checkpoint_archive import BadCheckpoint
from executors.jobs.checkpoint_recovery import distrust_unsynced_saves
from executors.machine import cgroups
from executors.process import boot_clock, job_cache
from executors.process import control as process_control
from executors.storage.file_copies import ProgramNotInstalled
from ringrift_cluster.extensions.ssh_hosts.remote.files import (
    DigestMismatch,
    HostClaimedByOtherAgent,
    InputFileCache,
    RemoteAgentDirectory,
    delete_old_checkpoints,
)
from ringrift_cluster.extensions.ssh_hosts.remote.frames import HELLO, encode_frame, read_frame
from ringrift_cluster.extensions.ssh_hosts.remote.jobs import JobRequestHandler

#: The server exits after this long without a request, because a connection can drop silently.
IDLE_TIMEOUT_S = 120
#: Requests that may take minutes, and the number of threads that run them.
SLOW_REQUESTS = ("populate", "pack", "pack_directories", "snapshot", "drop", "ask", "hash", "verify", "tidy")
SLOW_THREADS = 4
THREADS = 16
#: WSL 2 does not add this directory to the PATH of SSH sessions.
WSL_NVIDIA_SMI = "/usr/lib/wsl/lib/nvidia-smi"
#: Exceptions that are reported to the gateway node by name.
NAMED_ERRORS = (HostClaimedByOtherAgent, DigestMismatch, ProgramNotInstalled, process_control.ResultCommandError)
REQUEST_ERRORS = (OSError, ValueError, TypeError, AttributeError, LookupError, EOFError, BadCheckpoint, *NAMED_ERRORS)


class HostServer:
    """Serves the requests of one connection. Each request runs on a thread."""

    def __init__(self, root: str, out: BinaryIO) -> None:
        self.root = RemoteAgentDirectory(root)
        self._boot_id = _read_boot_id()
        self.inputs = InputFileCache(self.root)
        self.jobs = JobRequestHandler(self.root, self._boot_id)
        #: The handler of each request, by the request's `op`. The other fields of a request are keyword arguments.
        self._handlers: dict[str, Callable[..., Any]] = {
            "hello": self.describe_host,
            "gpus": self.query_gpus,
            "claim": self.claim_host,
            "tidy": self.delete_old_files,
            "have": self.inputs.get_upload_status,
            "put": self.inputs.write_upload_chunk,
            "verify": self.inputs.verify_and_finalize_upload,
            "populate": self.jobs.populate_job_dir,
            "start": self.jobs.start_shim,
            "find": self.jobs.find_running_shim,
            "poll": self.jobs.renew_leases_and_read_job_output,
            "end": self.jobs.kill_job,
            "end_leftovers": self.jobs.kill_leftover_processes,
            "drop": self.jobs.kill_and_delete_job,
            "pack": self.jobs.pack_final_checkpoint,
            "snapshot": self.jobs.snapshot_checkpoint,
            "discard_checkpoint": self.jobs.discard_checkpoint,
            "hash_checkpoint": self.jobs.hash_checkpoint_contents,
            "manifest": self.jobs.list_output_files,
            "pack_directories": self.jobs.pack_output_directories,
            "get": self.jobs.read_file_chunk,
            "hash": self.jobs.hash_job_file,
            "ask": self.jobs.run_result_command,
        }
        self._out = out
        self._write_lock = threading.Lock()

    def serve(self, stream: BinaryIO) -> None:
        """Serve requests until the stream closes. Polls have a dedicated thread, because they renew the leases."""
        poll_pool = ThreadPoolExecutor(1)
        slow_pool = ThreadPoolExecutor(SLOW_THREADS)
        default_pool = ThreadPoolExecutor(THREADS)
        with poll_pool, slow_pool, default_pool:
            while True:
                signal.alarm(IDLE_TIMEOUT_S)
                request = read_frame(stream)
                if request is None:
                    return
                op = request[0].get("op")
                if op == "poll":
                    pool = poll_pool
                elif op in SLOW_REQUESTS:
                    pool = slow_pool
                else:
                    pool = default_pool
                pool.submit(self._handle_request, *request)

    def _handle_request(self, request: dict[str, Any], body: bytes) -> None:
        request_id, response_body = request.pop("id"), b""
        try:
            if body:
                request["body"] = body
            response = self._handlers[request.pop("op")](**request)
            if isinstance(response, tuple):
                response, response_body = response
        except REQUEST_ERRORS as error:
            generic_kind = "ValueError" if isinstance(error, ValueError) else "OSError"
            kind = type(error).__name__ if isinstance(error, NAMED_ERRORS) else generic_kind
            response = {"error": kind, "text": str(error)}
        with self._write_lock:
            self._out.write(encode_frame({"id": request_id, **response}, response_body))
            self._out.flush()

    def describe_host(self) -> dict[str, Any]:
        ram = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
        hidden_prefixes = ("SSH_", "RINGRIFT_")
        return {
            "boot_id": self._boot_id,
            "boot_s": boot_clock.seconds_since_boot(),
            "root": str(self.root.path),
            "owner": self.root.read_owner_incarnation(),
            "python": sys.executable,
            "version": platform.python_version(),
            "hostname": platform.node(),
            "platform": f"{sys.platform}-{platform.machine()}",
            "cores": cgroups.count_usable_cores(),
            "ram_bytes": cgroups.compute_usable_memory_bytes(ram),
            "disk": self.root.measure_disk_space(),
            "environ": {k: v for k, v in os.environ.items() if not k.startswith(hidden_prefixes)},
            "gpus": self.query_gpus()["gpus"],
        }

    def query_gpus(self) -> dict[str, Any]:
        """Return the output of nvidia-smi, which is empty if nvidia-smi is not installed.

        The exit code is ignored, because a warning (such as a corrupt infoROM) can follow a complete GPU list.
        """
        fields = "uuid,name,memory.total,memory.used,utilization.gpu,temperature.gpu,driver_version,compute_mode"
        program = shutil.which("nvidia-smi") or WSL_NVIDIA_SMI
        try:
            result = subprocess.run(
                [program, f"--query-gpu={fields}", "--format=csv,noheader,nounits"],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=20,
                check=False,
            )
        except subprocess.TimeoutExpired:
            return {"gpus": "nvidia-smi did not respond within 20 s"}
        except OSError:
            return {"gpus": ""}
        return {"gpus": result.stdout.decode("utf-8", "replace")}

    def claim_host(self, incarnation: int, held: list[str] | None) -> dict[str, Any]:
        """Take exclusive ownership of the host. If `held` is given, delete all jobs that are not in it."""
        self.root.claim(incarnation)
        stale_jobs = [] if held is None else [path for path in self.root.jobs.iterdir() if path.name not in held]
        for folder in stale_jobs:
            distrust_unsynced_saves(folder)
            self.jobs.kill_and_delete_job(folder.name)
        return {"dropped": len(stale_jobs)}

    def delete_old_files(self, files_bytes: int, checkpoints_s: float) -> dict[str, Any]:
        """Evict unused inputs in LRU order, and delete old checkpoints and job caches.

        The job caches have the same size limit as the inputs and the same retention period as the checkpoints. A shared
        limit would delete every unused cache whenever the inputs have filled it, which is their normal state.
        """
        caches_dir = self.root.path / job_cache.CACHES_DIR
        job_cache.delete_expired_caches(caches_dir, time.time() - checkpoints_s)
        job_cache.shrink_caches_to_limit(caches_dir, job_cache.measure_cache_sizes(caches_dir), files_bytes)
        remaining_bytes = self.inputs.evict_unused_files(files_bytes, checkpoints_s)
        self.root.working_copies.delete_expired_copies()
        delete_old_checkpoints(self.root, checkpoints_s)
        return {"files_bytes": remaining_bytes}


def _read_boot_id() -> str:
    """Return the ID of the current boot, or an empty string if the machine does not run Linux."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return ""


def main(root: str, stream: BinaryIO, out: BinaryIO) -> None:
    """Serve one connection."""
    out.write(HELLO)
    out.flush()
    HostServer(root, out).serve(stream)
