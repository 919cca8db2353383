"""Jobs on an SSH host: their directories, their shims, and their output."""

from __future__ import annotations

import contextlib
import os
import stat
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from executors.drivers.ssh.remote.files import HostDir, pack_checkpoint, sha256
from executors.drivers.ssh.remote.frames import MAX_BODY_BYTES
from executors.jobs import checkpoint_archive, checkpoint_snapshot
from executors.process import control as process_control
from executors.process import shim
from executors.process.control import ProcessIdentity
from executors.storage.file_copies import link_or_copy_input, remove_tree

#: limits of one answer to `poll`: for each file, and for all together
POLL_BYTES = 64 * 1024
ALL_POLL_BYTES = 512 * 1024
#: SQLite keeps the newest rows of a database in these files beside it
BESIDE = ("-wal", "-shm", "-journal")
MOST_FILES = 4096


class Jobs:
    def __init__(self, root: HostDir, boot_id: str) -> None:
        self._root = root
        self._boot_id = boot_id

    def do_populate(
        self,
        name: str,
        private: list[str],
        tree: str,
        checkpoint: str,
        packed: str,
        texts: dict[str, str],
        links: dict[str, str],
        leave_out: Sequence[str] = (),
    ) -> dict[str, Any]:
        """Create the directory of a job, with small files and links to its inputs."""
        folder = self._root.job(name)
        with self._root.alone(folder.name):
            if (folder / "order.json").exists():
                # This is a repeat that waited in a dead connection.
                raise ValueError(f"{folder.name} has started already")
            if folder.exists():
                remove_tree(folder)
            folder.mkdir(mode=0o700)
            kept = self._root.checkpoint(checkpoint)
            if packed and not checkpoint_archive.continues_from(kept, packed):
                checkpoint_archive.unpack(self._root.file(packed), kept, packed)
            commit = process_control.create_job_dir(folder, private, tree, kept, leave_out)
            for file, text in texts.items():
                (folder / file).write_text(text)
            for file, digest in links.items():
                target = folder / "inputs" / file
                target.parent.mkdir(parents=True, exist_ok=True)
                link_or_copy_input(self._root.file(digest), target)
        return {"commit": commit}

    def do_start(
        self, name: str, order: dict[str, Any], lease: float, secrets: dict[str, str] | None = None
    ) -> dict[str, Any]:
        """Start the shim of a job. A repeated request returns the shim that the first one started."""
        folder = self._root.job(name)
        with self._root.alone(folder.name), self._root.owned():
            if (folder / "order.json").exists():
                time.sleep(shim.EXEC_S)  # a shim that was started this moment has no mark to be found by yet
                if found := process_control.find_shim(folder, self._boot_id):
                    return {"pid": found.pid, "ticks": found.ticks}
                if (folder / "exit.json").exists():
                    return {"pid": os.getpid(), "ticks": 0}
            process_control.require_program(order["argv"], order["cwd"], order["env"])
            made = process_control.start(folder, order, lease, self._boot_id, secrets or {})
        threading.Thread(target=_reap, args=(made.pid,), daemon=True).start()
        return {"pid": made.pid, "ticks": made.ticks}

    def do_find(self, name: str, pid: int, ticks: int) -> dict[str, Any]:
        """The live shim of a job; searched by its environment when the known pid is 0."""
        folder = self._root.job(name)
        known = ProcessIdentity(self._boot_id, pid, ticks)
        found = known if process_control.alive(known, self._boot_id) else None
        if not pid:
            found = process_control.find_shim(folder, self._boot_id)
        ended = (folder / "exit.json").exists()
        return {"pid": found.pid if found else 0, "ticks": found.ticks if found else 0, "ended": ended}

    def do_poll(self, jobs: dict[str, dict[str, Any]]) -> tuple[dict[str, Any], bytes]:
        """Renew leases, pass on signals, and return what was added to the mirrored files.

        A failure of one job does not affect the others.
        """
        seen, parts, room = {}, [], ALL_POLL_BYTES
        for name, asked in jobs.items():
            folder = self._root.job(name)
            process = ProcessIdentity(self._boot_id, asked["pid"], asked["ticks"])
            alive = process_control.alive(process, self._boot_id)  # before the files: nothing is written after its end
            if alive and asked["lease"]:
                with contextlib.suppress(OSError):
                    shim.write_lease(str(folder), asked["lease"])
            if alive and asked["signal"]:
                order = process_control.stop if asked["signal"] == "stop" else process_control.kill
                with contextlib.suppress(OSError):
                    order(process, self._boot_id)
            files = {}
            for file, offset in asked["files"].items():
                size, start, data = _added(folder / file, offset, min(POLL_BYTES, room))
                room -= len(data)
                parts.append(data)
                files[file] = (start, len(data), size)
            seen[name] = {"alive": alive, "files": files}
        answer = {"boot_id": self._boot_id, "boot_s": shim.boot_s(), "disk": self._root.disk(), "jobs": seen}
        return answer, b"".join(parts)

    def do_end(self, name: str, pid: int, ticks: int, obey: bool) -> dict[str, Any]:
        """End a job, through its shim unless that is known to ignore signals."""
        folder, process = self._root.job(name), ProcessIdentity(self._boot_id, pid, ticks)
        order = process_control.end if obey else process_control.force_kill
        return {"ended": order(process, folder, self._boot_id)}

    def do_end_leftovers(self, name: str) -> dict[str, Any]:
        return {"ended": process_control.end_leftovers(self._root.job(name), self._boot_id)}

    def do_drop(self, name: str, checkpoint: str = "") -> dict[str, Any]:
        """End what is left of a job and delete its directory."""
        folder = self._root.job(name)
        with self._root.alone(folder.name):  # not while it is being created or started
            if folder.exists():
                if found := process_control.find_shim(folder, self._boot_id):
                    process_control.end(found, folder, self._boot_id)
                process_control.end_leftovers(folder, self._boot_id)
                remove_tree(folder)
        if checkpoint:
            remove_tree(self._root.checkpoint(checkpoint))
        return {}

    def do_pack(self, name: str) -> dict[str, Any]:
        """Pack the checkpoint of an ended job into one file of its directory; size 0 when it has none."""
        with self._root.alone(self._root.job(name).name):
            return {"size": pack_checkpoint(self._root.job(name))}

    def do_snapshot(self, name: str, work: str, previous: str) -> dict[str, Any]:
        """Pack the checkpoint of a running job into one file of its directory, if it has changed and is complete."""
        folder = self._root.job(name)
        with self._root.alone(folder.name):
            return checkpoint_snapshot.take_snapshot(folder, work, previous)._asdict()

    def do_manifest(self, name: str, globs: list[str]) -> dict[str, Any]:
        """Sizes of the regular files that match a pattern, and of those that SQLite keeps beside them."""
        folder, found = self._root.job(name), {}
        inside = folder.resolve()
        for pattern in globs:
            for path in folder.glob(pattern):
                for one in (path, *(path.with_name(path.name + suffix) for suffix in BESIDE)):
                    if one.is_file() and not one.is_symlink() and inside in one.resolve().parents:
                        found[one.relative_to(folder).as_posix()] = one.stat().st_size
        if len(found) > MOST_FILES:
            raise ValueError(f"it left {len(found)} files that fit, at most {MOST_FILES} are fetched")
        return {"files": found}

    def do_get(self, name: str, path: str, offset: int, most: int) -> tuple[dict[str, Any], bytes]:
        with (self._root.job(name) / path).open("rb") as file:
            file.seek(offset)
            return {}, file.read(min(most, MAX_BODY_BYTES))

    def do_hash(self, name: str, path: str) -> dict[str, Any]:
        return {"sha256": sha256(self._root.job(name) / path)}

    def do_ask(self, name: str, argv: list[str], limit_s: float) -> tuple[dict[str, Any], bytes]:
        return {}, process_control.run_result_command(self._root.job(name), argv, limit_s, MAX_BODY_BYTES)


def _reap(pid: int) -> None:
    """Reap a shim, which would stay a zombie while the connection lasts."""
    with contextlib.suppress(ChildProcessError):
        os.waitpid(pid, 0)


def _added(path: Path, offset: int, most: int) -> tuple[int, int, bytes]:
    """Size of a file, a position and the data there: from `offset`, or from 0 when the file has begun again.

    Nothing when it cannot be read, or is none: a program may put anything in its place.
    """
    try:
        with open(path, "rb", opener=_open_without_waiting) as file:
            about = os.fstat(file.fileno())
            if not stat.S_ISREG(about.st_mode):
                return 0, 0, b""
            size = about.st_size
            start = offset if size >= offset else 0
            file.seek(start)
            return size, start, file.read(most)
    except OSError:
        return 0, 0, b""


def _open_without_waiting(path: str, flags: int) -> int:
    """Do not wait for the other end when a program has put a pipe there."""
    return os.open(path, flags | os.O_NONBLOCK)
