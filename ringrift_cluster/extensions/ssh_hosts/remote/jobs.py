"""Handles requests that manage job directories, shims and job output on an SSH host."""

from __future__ import annotations

import contextlib
import os
import stat
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from executors.jobs import checkpoint_archive, checkpoint_contents, checkpoint_snapshot
from executors.jobs.input_files import STATE_DIR, place_inputs_in_job_dir
from executors.process import boot_clock, job_cache, job_processes, kill_evidence, shim_files
from executors.process import control as process_control
from executors.process.control import ProcessIdentity
from executors.process.linked_inputs import LINKED_INPUTS_FILE
from executors.storage import directory_archive
from executors.storage.file_copies import remove_tree
from ringrift_cluster.extensions.ssh_hosts.remote import log_mirror
from ringrift_cluster.extensions.ssh_hosts.remote.files import RemoteAgentDirectory, compute_sha256, pack_checkpoint
from ringrift_cluster.extensions.ssh_hosts.remote.frames import MAX_BODY_BYTES

#: Size limits for one `poll` response: per file, and in total.
MAX_POLL_BYTES_PER_FILE = 64 * 1024
MAX_POLL_BYTES = 512 * 1024
#: Suffixes of SQLite's sidecar files, which may hold the newest rows of a database.
SQLITE_SIDECAR_SUFFIXES = ("-wal", "-shm", "-journal")
MAX_OUTPUT_FILES = 4096


class JobRequestHandler:
    def __init__(self, root: RemoteAgentDirectory, boot_id: str) -> None:
        self._root = root
        self._boot_id = boot_id

    def populate_job_dir(
        self,
        name: str,
        private: list[str],
        tree: str,
        checkpoint: str,
        packed: str,
        texts: dict[str, str],
        links: dict[str, str],
        leave_out: Sequence[str] = (),
        state: bool = False,
    ) -> dict[str, Any]:
        """Create a job directory, write its small text files, and copy its inputs."""
        folder = self._root.job_dir_path(name)
        with self._root.hold_file_lock(folder.name):
            if (folder / "order.json").exists():
                # This is a duplicate request that was delayed in a dead connection.
                raise ValueError(f"job {folder.name} has already started")
            if folder.exists():
                remove_tree(folder)
            folder.mkdir(mode=0o700)
            checkpoint_dir = self._root.checkpoint_dir_path(checkpoint)
            if packed and not checkpoint_archive.is_directory_as_new_as_archive(checkpoint_dir, packed):
                checkpoint_archive.unpack_checkpoint_archive(self._root.input_file_path(packed), checkpoint_dir, packed)
            commit = process_control.create_job_dir(folder, private, tree, checkpoint_dir, leave_out)
            checkpoint_archive.move_old_marker(checkpoint_dir)
            for file, text in texts.items():
                (folder / file).write_text(text)
            files = {file: self._root.input_file_path(digest) for file, digest in links.items()}
            place_inputs_in_job_dir(folder, files, state=state, stored=True, copies=self._root.working_copies)
        return {"commit": commit, "has_linked_inputs": (folder / LINKED_INPUTS_FILE).exists()}

    def start_shim(
        self, name: str, order: dict[str, Any], lease: float, secrets: dict[str, str] | None = None
    ) -> dict[str, Any]:
        """Start a job's shim. A retried request returns the shim that the first request started."""
        folder = self._root.job_dir_path(name)
        with self._root.hold_file_lock(folder.name), self._root.hold_ownership_lock():
            if (folder / "order.json").exists():
                # A new shim cannot be found by its environment until it has called exec.
                time.sleep(job_processes.EXEC_DELAY_S)
                if running_shim := process_control.find_job_shim_process(folder, self._boot_id):
                    return {"pid": running_shim.pid, "ticks": running_shim.ticks}
                if (folder / "exit.json").exists():
                    return {"pid": os.getpid(), "ticks": 0}
            if order.get("is_cache_required"):
                job_cache.create_cache(Path(order["cache"]))
            process_control.require_program_installed(order["argv"], order["cwd"], order["env"])
            process = process_control.start_shim(folder, order, lease, self._boot_id, secrets or {})
        threading.Thread(target=_reap_shim, args=(process.pid,), daemon=True).start()
        return {"pid": process.pid, "ticks": process.ticks}

    def find_running_shim(self, name: str, pid: int, ticks: int) -> dict[str, Any]:
        """Find a job's running shim. If the known PID is 0, search process environments for it."""
        folder = self._root.job_dir_path(name)
        recorded_process = ProcessIdentity(self._boot_id, pid, ticks)
        process = recorded_process if process_control.is_process_alive(recorded_process, self._boot_id) else None
        if not pid:
            process = process_control.find_job_shim_process(folder, self._boot_id)
        ended = (folder / "exit.json").exists()
        return {"pid": process.pid if process else 0, "ticks": process.ticks if process else 0, "ended": ended}

    def renew_leases_and_read_job_output(self, jobs: dict[str, dict[str, Any]]) -> tuple[dict[str, Any], bytes]:
        """Renew leases, forward signals, and return new data from the mirrored files.

        An error in one job does not affect the other jobs.
        """
        statuses, parts, remaining_bytes = {}, [], MAX_POLL_BYTES
        for name, request in jobs.items():
            folder = self._root.job_dir_path(name)
            process = ProcessIdentity(self._boot_id, request["pid"], request["ticks"])
            # Check before reading the files, so that the output of an exited job is complete.
            alive = process_control.is_process_alive(process, self._boot_id)
            if alive and request["lease"]:
                with contextlib.suppress(OSError):
                    shim_files.write_lease(str(folder), request["lease"])
            if alive and request["signal"]:
                send_signal = (
                    process_control.request_graceful_stop
                    if request["signal"] == "stop"
                    else process_control.request_job_kill
                )
                with contextlib.suppress(OSError):
                    send_signal(process, self._boot_id)
            files = {}
            for file, offset in request["files"].items():
                size, start, data = _read_bytes_appended_to_file(
                    folder / file, offset, min(MAX_POLL_BYTES_PER_FILE, remaining_bytes)
                )
                remaining_bytes -= len(data)
                parts.append(data)
                files[file] = (start, len(data), size)
            logs = {}
            for stream, copy in request.get("logs", {}).items():
                logs[stream], data = log_mirror.read_update(
                    folder, stream, copy, MAX_POLL_BYTES_PER_FILE, remaining_bytes
                )
                remaining_bytes -= len(data)
                parts.append(data)
            statuses[name] = {"alive": alive, "files": files, "logs": logs}
        self._free_disk_space_in_background()
        response = {
            "boot_id": self._boot_id,
            "boot_s": boot_clock.seconds_since_boot(),
            "disk": self._root.measure_disk_space(),
            "jobs": statuses,
        }
        return response, b"".join(parts)

    def _free_disk_space_in_background(self) -> None:
        """Delete idle working copies while the disk is low, without delaying the renewal of leases."""
        copies = self._root.working_copies

        def is_disk_low() -> bool:
            return copies.measure_room_bytes() < 0

        if copies.idle_bytes and is_disk_low():
            threading.Thread(target=copies.delete_while, args=(is_disk_low,), daemon=True).start()

    def kill_job(self, name: str, pid: int, ticks: int, obey: bool) -> dict[str, Any]:
        """Kill a job through its shim. If `obey` is false, the shim ignores signals and is killed directly."""
        folder, process = self._root.job_dir_path(name), ProcessIdentity(self._boot_id, pid, ticks)
        terminate = process_control.kill_shim_and_job if obey else process_control.force_kill
        return {"ended": terminate(process, folder, self._boot_id)}

    def kill_leftover_processes(self, name: str) -> dict[str, Any]:
        folder = self._root.job_dir_path(name)
        have_all_exited = process_control.kill_leftover_processes(folder, self._boot_id)
        return {"ended": have_all_exited, "kill_evidence": kill_evidence.record_kill_evidence(folder)}

    def kill_and_delete_job(self, name: str, checkpoint: str = "") -> dict[str, Any]:
        """Kill a job's remaining processes and delete its directory."""
        folder = self._root.job_dir_path(name)
        with self._root.hold_file_lock(folder.name):  # Wait until the job is not being created or started.
            if folder.exists():
                if running_shim := process_control.find_job_shim_process(folder, self._boot_id):
                    process_control.kill_shim_and_job(running_shim, folder, self._boot_id)
                process_control.kill_leftover_processes(folder, self._boot_id)
                self._root.working_copies.reclaim_job_copies(folder)
                remove_tree(folder)
        if checkpoint:
            checkpoint_archive.delete_checkpoint_directory(self._root.checkpoint_dir_path(checkpoint))
        return {}

    def discard_checkpoint(self, checkpoint: str) -> dict[str, Any]:
        """Delete a checkpoint directory from which the next job must not resume."""
        checkpoint_archive.discard_checkpoint_directory(self._root.checkpoint_dir_path(checkpoint))
        return {}

    def hash_checkpoint_contents(self, name: str) -> dict[str, Any]:
        return {"hashes": checkpoint_contents.hash_directory_contents(self._root.job_dir_path(name) / "checkpoint")}

    def pack_final_checkpoint(self, name: str) -> dict[str, Any]:
        """Archive a finished job's checkpoint into its directory. The size is 0 if there is no checkpoint."""
        with self._root.hold_file_lock(self._root.job_dir_path(name).name):
            return {"size": pack_checkpoint(self._root.job_dir_path(name))}

    def snapshot_checkpoint(self, name: str, work: str, previous: str) -> dict[str, Any]:
        """Archive a running job's checkpoint into its directory, if it has changed and is fully written."""
        folder = self._root.job_dir_path(name)
        with self._root.hold_file_lock(folder.name):
            return checkpoint_snapshot.take_snapshot(folder, work, previous)._asdict()

    def list_output_files(self, name: str, globs: list[str]) -> dict[str, Any]:
        """Return the sizes of the regular files that match `globs`, including SQLite sidecar files.

        `links` has the name and target of one matching symbolic link per pattern, to explain a missing output.
        """
        links = {}
        folder, sizes = self._root.job_dir_path(name), {}
        job_root = folder.resolve()
        for pattern in globs:
            for path in folder.glob(pattern):
                if path.is_symlink():
                    links[pattern] = [path.name, os.readlink(path)]  # noqa: PTH115 - needs Python 3.9
                for candidate in (path, *(path.with_name(path.name + suffix) for suffix in SQLITE_SIDECAR_SUFFIXES)):
                    if candidate.is_file() and not candidate.is_symlink() and job_root in candidate.resolve().parents:
                        sizes[candidate.relative_to(folder).as_posix()] = candidate.stat().st_size
        if len(sizes) > MAX_OUTPUT_FILES:
            raise ValueError(
                f"the job produced {len(sizes)} matching output files, but the limit is {MAX_OUTPUT_FILES}"
            )
        return {"files": sizes, "links": links}

    def pack_output_directories(self, name: str, globs: list[str]) -> dict[str, Any]:
        """Pack the directories that match `globs`. Return the path and size of each archive, by directory."""
        folder = self._root.job_dir_path(name)
        archives: dict[str, tuple[str, int]] = {}
        job_root = folder.resolve()
        with self._root.hold_file_lock(folder.name):
            for path in sorted({path for pattern in globs for path in folder.glob(pattern)})[:MAX_OUTPUT_FILES]:
                if job_root in path.resolve().parents and directory_archive.has_files(path):
                    archive = f"out/.ringrift-directory-{len(archives)}"
                    with (folder / archive).open("wb") as file:
                        directory_archive.pack(path, file, keep_order=path == folder / STATE_DIR)
                        archives[path.relative_to(folder).as_posix()] = archive, file.tell()
        return {"archives": archives}

    def read_file_chunk(self, name: str, path: str, offset: int, most: int) -> tuple[dict[str, Any], bytes]:
        with (self._root.job_dir_path(name) / path).open("rb") as file:
            file.seek(offset)
            return {}, file.read(min(most, MAX_BODY_BYTES))

    def hash_job_file(self, name: str, path: str) -> dict[str, Any]:
        return {"sha256": compute_sha256(self._root.job_dir_path(name) / path)}

    def run_result_command(self, name: str, argv: list[str], limit_s: float) -> tuple[dict[str, Any], bytes]:
        return {}, process_control.run_result_command(self._root.job_dir_path(name), argv, limit_s, MAX_BODY_BYTES)


def _reap_shim(pid: int) -> None:
    """Reap a shim, which would otherwise remain a zombie until the connection closes."""
    with contextlib.suppress(ChildProcessError):
        os.waitpid(pid, 0)


def _read_bytes_appended_to_file(path: Path, offset: int, max_bytes: int) -> tuple[int, int, bytes]:
    """Return a file's size, the read offset and the data. Read from `offset`, or from 0 if the file was truncated.

    Return no data if the path is unreadable or not a regular file, because a job can replace the file with anything.
    """
    try:
        with open(path, "rb", opener=_open_nonblocking) as file:
            status = os.fstat(file.fileno())
            if not stat.S_ISREG(status.st_mode):
                return 0, 0, b""
            size = status.st_size
            start = offset if size >= offset else 0
            file.seek(start)
            return size, start, file.read(max_bytes)
    except OSError:
        return 0, 0, b""


def _open_nonblocking(path: str, flags: int) -> int:
    """Open a file in non-blocking mode, in case the job has replaced it with a named pipe."""
    return os.open(path, flags | os.O_NONBLOCK)
