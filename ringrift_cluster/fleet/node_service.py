"""Keeps a node running on its machine, using system-wide systemd, per-user systemd, or the `keep` script.

This module also contains the helpers shared by the modules that are sent to a machine, so it uses only the Python 3.10
standard library.
"""

from __future__ import annotations

import fcntl
import json
import os
import pwd
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, BinaryIO

from executors.storage.publishing import publish_file, sync_name
from ringrift_cluster.fleet.systemd_unit import get_boot_target, render_fleet_unit

#: Prefix of the response line, which distinguishes it from the output of login scripts.
RESPONSE_PREFIX = "ringrift-answer "
#: Prefix of the progress messages that are printed before the response.
PROGRESS_PREFIX = "ringrift-says "
#: This directory exists if the machine was booted with systemd.
SYSTEMD_RUNTIME_DIR = Path("/run/systemd/system")
#: Time that a node is given to shut down.
STOP_TIMEOUT_S = 90.0
#: Time for which a failing node is run directly to capture its output, if its systemd journal is unreadable.
CAPTURE_OUTPUT_S = 10

START = """#!/bin/sh
# Starts the node. The path of the release is resolved, so that what runs keeps its files when the link moves.
cd "$(dirname "$0")" || exit 1
release=$(readlink -f current)
exec "$release/bin/python" -X utf8 -m ringrift_cluster serve --config-file node.toml
"""
KEEP = """#!/bin/sh
# Starts the node, and starts it again after a failure. Exit codes 2, 70, 130 and 143 are no such failure.
cd "$(dirname "$0")" || exit 1
echo $$ >keep.pid
while :; do
    ./start </dev/null >>node.log 2>&1 &
    echo $! >node.pid
    wait $!
    case $? in 0 | 2 | 70 | 130 | 143) exit ;; esac
    sleep 2
done
"""


class ServiceFailed(Exception):  # noqa: N818 - named after the outcome
    """An operation on this machine failed. The message tells the operator what to do."""


def run_command(*command: str, env: Mapping[str, str] | None = None) -> str:
    """Run a command and return its output. Raises ServiceFailed with its errors and last lines if it fails."""
    result = subprocess.run(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False, env=env
    )
    text = result.stdout.decode("utf-8", "replace").strip()
    if result.returncode:
        lines = [line.strip() for line in text.splitlines() if line.strip()]
        # pip follows its error with long explanations.
        errors = [line for line in lines[:-3] if line.lower().startswith("error: ")]
        summary = " | ".join([*errors[-3:], *lines[-3:]])
        raise ServiceFailed(f"`{' '.join(command)[:200]}` exited with code {result.returncode}: {summary}")
    return text


def report_progress(message: str) -> None:
    """Tell the operator that a step begins."""
    sys.stdout.write(f"\n{PROGRESS_PREFIX}{json.dumps(message)}\n")
    sys.stdout.flush()


def resolve_node_directory(root: str, name: str) -> Path:
    """Return the directory of a node. Raises ServiceFailed if Python cannot be installed there."""
    try:
        folder = Path(root).expanduser().absolute() / name
    except RuntimeError as error:
        raise ServiceFailed(f"{root}: {error}") from None
    if re.search(r"[:$\x00-\x1f\x7f]", str(folder)):
        raise ServiceFailed(
            f"cannot install a node in {str(folder)!r}: pip and venv do not support colons, dollar signs or newlines"
            " in paths; specify another --dir or another node name"
        )
    return folder


@contextmanager
def lock_installation(folder: Path) -> Iterator[None]:
    """Create a node's directory and lock it, waiting for any other installation into it to finish."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            report_progress(f"waiting for another installation into {folder} to finish")
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def write_installed_file(path: Path, data: bytes, mode: int = 0o600) -> bool:
    """Replace a file atomically and durably, by default as a private file. Return whether its content changed."""
    if path.exists() and path.read_bytes() == data:
        return False
    draft = path.with_name(f"{path.name}.new")
    with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode), "wb") as file:
        file.write(data)
    publish_file(draft, path)
    return True


def require_free_disk_space(folder: Path, required_bytes: int, alternative: str = "specify another --dir") -> None:
    """Raise ServiceFailed if a directory has less than `required_bytes` of free space."""
    if (free := shutil.disk_usage(folder).free) < required_bytes:
        raise ServiceFailed(
            f"{folder} has {free // 10**6} MB free, but this installation needs {required_bytes // 10**6} MB;"
            f" free some disk space or {alternative}"
        )


def handle_request(stream: BinaryIO, handler: Callable[..., dict[str, Any]]) -> None:
    """Handle one request and print the response. A request is a line of JSON followed by the files that it lists."""
    request = json.loads(stream.readline())
    files = {name: stream.read(size) for name, size in request.pop("files").items()}
    try:
        response = handler(files, **request)
    except (ServiceFailed, OSError, ValueError) as error:
        response = {"error": str(error)}
        if isinstance(error, OSError) and error.filename:
            response = {"error": f"{error.filename}: {error.strerror}"}
    sys.stdout.write(f"\n{RESPONSE_PREFIX}{json.dumps(response)}\n")


def _query_loginctl(*arguments: str) -> str:
    """Return the value of a `loginctl` property, or an empty string if the query fails."""
    try:
        return run_command("loginctl", *arguments).partition("=")[2]
    except (ServiceFailed, OSError):
        return ""


class NodeService:
    """The service that keeps a node running: system-wide systemd, per-user systemd, or the `keep` script."""

    def __init__(self, folder: Path, name: str) -> None:
        self.folder = folder
        self.name = name
        escaped = name.replace("/", "-").replace("+", "\\x2b")
        self.unit = f"ringrift-node-{escaped}.service"
        self.kind = self._detect_service_manager()
        self._systemctl = ["systemctl", *(["--user"] if self.kind == "user" else [])]

    @staticmethod
    def _detect_service_manager() -> str:
        if not SYSTEMD_RUNTIME_DIR.is_dir() or shutil.which("systemctl") is None:
            return "process"
        if os.geteuid() == 0:
            return "system"
        os.environ.setdefault("XDG_RUNTIME_DIR", f"/run/user/{os.geteuid()}")
        try:
            run_command("systemctl", "--user", "show-environment")
        except ServiceFailed:
            return "process"
        return "user"

    def ensure_survives_logout(self) -> None:
        """Ensure that the node keeps running after its user logs out. Raises ServiceFailed if it would not."""
        if self.kind == "system" or not SYSTEMD_RUNTIME_DIR.is_dir():
            return
        uid = str(os.geteuid())
        try:
            user = pwd.getpwuid(os.geteuid()).pw_name
        except KeyError:
            user = uid
        if self.kind == "user":
            if _query_loginctl("show-user", uid, "-p", "Linger") != "yes":
                subprocess.run(["loginctl", "enable-linger", uid], check=False, capture_output=True)
            if _query_loginctl("show-user", uid, "-p", "Linger") != "yes":
                raise ServiceFailed(
                    f"the node would stop when {user} logs out; run this on the machine and then try again: "
                    f"sudo loginctl enable-linger {shlex.quote(user)}"
                )
        elif _query_loginctl("show-user", "-p", "KillUserProcesses") == "yes":
            raise ServiceFailed(
                f"the machine kills the processes of {user} at logout (KillUserProcesses), and that user's systemd "
                "instance does not respond; install the node as root"
            )

    def install(self) -> None:
        for name, text in (("start", START), ("keep", KEEP)):
            write_installed_file(self.folder / name, text.encode(), 0o755)
            (self.folder / name).chmod(0o755)
        if self.kind == "process":
            return
        unit_file = self._get_systemd_unit_path()
        unit_file.parent.mkdir(parents=True, exist_ok=True)
        target = get_boot_target(is_system=self.kind == "system")
        unit_text = self._render_unit()
        if unit_file.is_symlink():
            unit_file.write_text(unit_text, encoding="utf-8")  # Replacing the link would unmask a masked unit.
        else:
            write_installed_file(unit_file, unit_text.encode(), 0o644)
        run_command(*self._systemctl, "daemon-reload")
        run_command(*self._systemctl, "enable", self.unit)
        with suppress(FileNotFoundError):
            sync_name(unit_file.parent / f"{target}.wants" / self.unit)  # The link that starts the node at boot.

    def has_outdated_unit(self) -> bool:
        if not self._is_systemd_unit_for_this_install():
            return False
        return self._get_systemd_unit_path().read_text(encoding="utf-8") != self._render_unit()

    def _render_unit(self) -> str:
        command = f'/bin/sh "{self._escape_start_script_path()}"'
        return render_fleet_unit(self.name, command, is_system=self.kind == "system")

    def _get_systemd_unit_path(self) -> Path:
        unit_dir = Path("/etc/systemd/system" if self.kind == "system" else "~/.config/systemd/user")
        return unit_dir.expanduser() / self.unit

    def _escape_start_script_path(self) -> str:
        """Return the path of the start script, with the quotes, specifiers and variables of systemd escaped."""
        return re.sub(r'(["\\])', r"\\\1", str(self.folder / "start")).replace("%", "%%").replace("$", "$$")

    def _is_systemd_unit_for_this_install(self) -> bool:
        """Check whether the unit starts this installation, and not a node of the same name in another directory."""
        if self.kind == "process" or not self._get_systemd_unit_path().exists():
            return False
        command = rf'(?m)^ExecStart=(/bin/sh )?"?{re.escape(self._escape_start_script_path())}"?$'
        return re.search(command, self._get_systemd_unit_path().read_text(encoding="utf-8")) is not None

    def stop(self) -> None:
        """Stop the node if it is running. Its jobs keep running."""
        self._stop_node_started_by_script()
        if self._is_systemd_unit_for_this_install():
            run_command(*self._systemctl, "stop", self.unit)

    def uninstall(self) -> None:
        """Disable and delete the systemd unit of a stopped node, if it has one."""
        if self._is_systemd_unit_for_this_install():
            run_command(*self._systemctl, "disable", self.unit)
            self._get_systemd_unit_path().unlink()
            run_command(*self._systemctl, "daemon-reload")

    def restart(self) -> None:
        """Stop the node if it is running, then start it. Jobs keep running, and the new process reattaches to them."""
        # The `keep` script may have started the node even if systemd manages it from now on.
        self._stop_node_started_by_script()
        if self.kind != "process":
            # Reset the failure counter, because systemd refuses to start a unit after many consecutive failures.
            subprocess.run([*self._systemctl, "reset-failed", self.unit], check=False, capture_output=True)
            run_command(*self._systemctl, "restart", self.unit)
            return
        with (self.folder / "keep.log").open("wb") as keep_log:
            subprocess.Popen(
                [str(self.folder / "keep")],
                stdin=subprocess.DEVNULL,
                stdout=keep_log,
                stderr=keep_log,
                start_new_session=True,
            )

    def _stop_node_started_by_script(self) -> None:
        """Stop the node that the `keep` script started."""
        # Kill the script first, because it would restart the node.
        if keeper := self._read_live_pid("keep.pid"):
            os.kill(keeper, signal.SIGKILL)
        pid = self._read_live_pid("node.pid")
        if not pid:
            return
        report_progress("waiting for the node to stop")
        os.kill(pid, signal.SIGTERM)
        deadline = time.monotonic() + STOP_TIMEOUT_S
        while self._read_live_pid("node.pid") == pid:
            if time.monotonic() > deadline:
                raise ServiceFailed(f"the node (process {pid}) did not stop within {STOP_TIMEOUT_S:g} s")
            # The node is not a child of this process, so its exit can only be detected by polling.
            time.sleep(0.05)

    def is_migrating_to_systemd(self) -> bool:
        """Check whether the `keep` script started the node, but systemd will manage it after the next restart."""
        return self.kind != "process" and self._read_live_pid("node.pid") > 0

    def get_node_pid(self) -> int:
        """Return the node's process ID, or 0 if the node is not running."""
        if self.kind != "process":
            main_pid = int(run_command(*self._systemctl, "show", "--property=MainPID", "--value", self.unit) or 0)
            if main_pid:
                return main_pid
        return self._read_live_pid("node.pid")

    def read_last_log_lines(self) -> list[str]:
        """Return the last lines of the node log, or an empty list if the log is missing or unreadable."""
        scope = ["--user"] if self.kind == "user" else []
        # Select only the node's output, without systemd's own messages about the unit.
        filters = ["-u", self.unit, "_TRANSPORT=stdout", "-n", "20"]
        try:
            if self.kind == "process":
                text = (self.folder / "node.log").read_bytes()[-4096:]
            else:
                command = ["journalctl", *scope, *filters, "-o", "cat", "--no-pager", "--quiet"]
                text = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False).stdout
        except OSError:
            return []
        return text.decode("utf-8", "replace").splitlines()

    def run_node_to_capture_startup_errors(self) -> list[str]:
        """Run the node directly for a short time to capture its error output, then start it through systemd again."""
        run_command(*self._systemctl, "stop", self.unit)
        command = ["timeout", "-k", "5", str(CAPTURE_OUTPUT_S), str(self.folder / "start")]
        result = subprocess.run(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False
        )
        subprocess.run([*self._systemctl, "start", "--no-block", self.unit], check=False, capture_output=True)
        return result.stdout.decode("utf-8", "replace").splitlines()

    def _read_live_pid(self, file: str) -> int:
        """Return the process ID in a PID file, or 0 if that process has exited."""
        try:
            pid = int((self.folder / file).read_text())
            # Check the working directory, because the process ID may have been reused.
            is_ours = Path(f"/proc/{pid}/cwd").samefile(self.folder)
        except (OSError, ValueError):
            return 0
        return pid if is_ours else 0
