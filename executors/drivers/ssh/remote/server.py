"""The request loop of one connection, on standard input and output."""

from __future__ import annotations

import os
import platform
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, BinaryIO

from executors.drivers.ssh.remote.files import HostDir, InputFiles, Superseded, WrongDigest, delete_old_checkpoints
from executors.drivers.ssh.remote.frames import HELLO, frame, read_frame
from executors.drivers.ssh.remote.jobs import Jobs
from executors.jobs.checkpoint_archive import BadCheckpoint
from executors.machine import cgroups
from executors.process import control as process_control
from executors.process import shim
from executors.storage.file_copies import NotInstalled

#: the program ends after this time without a request, since a connection can be lost without notice
IDLE_S = 120
#: requests that may take minutes, and how many of them run at a time
SLOW = ("populate", "pack", "snapshot", "drop", "ask", "hash", "verify", "tidy")
SLOW_THREADS = 4
THREADS = 16
#: exceptions whose names are sent to the node
NAMED = (Superseded, WrongDigest, NotInstalled, process_control.ResultCommandError)
FAILURES = (OSError, ValueError, TypeError, AttributeError, LookupError, EOFError, BadCheckpoint, *NAMED)


class HostServer:
    """Answers requests: `do_NAME` of this class, `InputFiles` or `Jobs` answers the request NAME, on a thread."""

    def __init__(self, root: str, out: BinaryIO) -> None:
        self.root = HostDir(root)
        self._boot_id = _boot_id()
        self.inputs = InputFiles(self.root)
        self.jobs = Jobs(self.root, self._boot_id)
        parts = (self, self.inputs, self.jobs)
        self._answers = {name: getattr(part, name) for part in parts for name in dir(part) if name.startswith("do_")}
        self._out = out
        self._writing = threading.Lock()

    def serve(self, stream: BinaryIO) -> None:
        """Runs until the stream ends. Polls have a thread of their own, since leases depend on them."""
        looks, slow, rest = ThreadPoolExecutor(1), ThreadPoolExecutor(SLOW_THREADS), ThreadPoolExecutor(THREADS)
        with looks, slow, rest:
            while True:
                signal.alarm(IDLE_S)
                request = read_frame(stream)
                if request is None:
                    return
                op = request[0].get("op")
                threads = looks if op == "poll" else slow if op in SLOW else rest
                threads.submit(self._answer, *request)

    def _answer(self, request: dict[str, Any], body: bytes) -> None:
        number, made = request.pop("id"), b""
        try:
            if body:
                request["body"] = body
            answer = self._answers[f"do_{request.pop('op')}"](**request)
            answer, made = answer if isinstance(answer, tuple) else (answer, b"")
        except FAILURES as error:
            other = "ValueError" if isinstance(error, ValueError) else "OSError"
            kind = type(error).__name__ if isinstance(error, NAMED) else other
            answer = {"error": kind, "text": str(error)}
        with self._writing:
            self._out.write(frame({"id": number, **answer}, made))
            self._out.flush()

    def do_hello(self) -> dict[str, Any]:
        ram = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
        secret = ("SSH_", "RINGRIFT_")
        return {
            "boot_id": self._boot_id,
            "boot_s": shim.boot_s(),
            "root": str(self.root.path),
            "python": sys.executable,
            "version": platform.python_version(),
            "hostname": platform.node(),
            "platform": f"{sys.platform}-{platform.machine()}",
            "cores": cgroups.usable_cores(),
            "ram_bytes": cgroups.usable_memory(ram),
            "disk": self.root.disk(),
            "environ": {k: v for k, v in os.environ.items() if not k.startswith(secret)},
            "gpus": self.do_gpus()["gpus"],
        }

    def do_gpus(self) -> dict[str, Any]:
        """The output of nvidia-smi; empty where it is not installed.

        Its exit code says nothing of them: a warning, such as of a broken infoROM, comes after a complete answer.
        """
        fields = "uuid,name,memory.total,memory.used,utilization.gpu,temperature.gpu,driver_version"
        try:
            done = subprocess.run(
                ["nvidia-smi", f"--query-gpu={fields}", "--format=csv,noheader,nounits"],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=20,
                check=False,
            )
        except subprocess.TimeoutExpired:
            return {"gpus": "nvidia-smi did not answer within 20 s"}
        except OSError:
            return {"gpus": ""}
        return {"gpus": done.stdout.decode("utf-8", "replace")}

    def do_claim(self, incarnation: int, held: list[str] | None) -> dict[str, Any]:
        """Become the only agent that starts jobs here, and delete all jobs but those in `held`, if given."""
        self.root.claim(incarnation)
        others = [] if held is None else [one for one in self.root.jobs.iterdir() if one.name not in held]
        for folder in others:
            self.jobs.do_drop(folder.name)
        return {"dropped": len(others)}

    def do_tidy(self, files_bytes: int, checkpoints_s: float) -> dict[str, Any]:
        """Delete unused inputs, the least recently used first, and old checkpoints."""
        left = self.inputs.tidy(files_bytes, checkpoints_s)
        delete_old_checkpoints(self.root, checkpoints_s)
        return {"files_bytes": left}


def _boot_id() -> str:
    """Identifies the present boot; empty if the machine does not run Linux."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_text().strip()
    except OSError:
        return ""


def main(root: str, stream: BinaryIO, out: BinaryIO) -> None:
    """Serve one connection."""
    out.write(HELLO)
    out.flush()
    HostServer(root, out).serve(stream)
