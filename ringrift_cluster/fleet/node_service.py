"""The service that keeps a node running on its machine: systemd, the user's systemd, or the script `keep`.

It also has the helpers that the programs sent to a machine share, so it uses only the standard library of Python 3.10.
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
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, BinaryIO

#: a line that begins so is the answer; a login may print others
MARK = "ringrift-answer "
#: a line that begins so says what is being done, before there is an answer
SAID = "ringrift-says "
#: there while systemd runs this machine
BOOTED = Path("/run/systemd/system")
#: how long a node may take to leave
STOP_S = 90.0
#: how long a node that fails is watched where its journal cannot be read
WATCH_S = 10

START = """#!/bin/sh
# Starts the node. The path of the release is resolved, so that what runs keeps its files when the link moves.
cd "$(dirname "$0")" || exit 1
exec "$(readlink -f current)/bin/python" -X utf8 -m ringrift_cluster serve --config node.toml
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
UNIT = """[Unit]
Description=ringrift-cluster node {name}
After=network-online.target
Wants=network-online.target
StartLimitIntervalSec=300
StartLimitBurst=10

[Service]
ExecStart=/bin/sh "{start}"
SyslogIdentifier=ringrift-node
Restart=on-failure
RestartSec=2
RestartPreventExitStatus=2 70 130 143
RestartForceExitStatus=SIGHUP SIGPIPE
KillMode=process
TimeoutStopSec=120
LimitNOFILE=65536
OOMPolicy=continue

[Install]
WantedBy={target}
"""


class ServiceFailed(Exception):  # noqa: N818 - an answer
    """What went wrong on this machine, in one sentence that says what to do."""


def run(*command: str, env: Mapping[str, str] | None = None) -> str:
    """The output of a command. Raises Failed with its last lines."""
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False, env=env
    )
    text = done.stdout.decode("utf-8", "replace").strip()
    if done.returncode:
        raise _failed(command, done.returncode, text.splitlines()[-3:])
    return text


def _failed(command: Sequence[str], code: int, last: Iterable[str]) -> ServiceFailed:
    return ServiceFailed(f"`{' '.join(command)[:200]}` ended with {code}: {' | '.join(last)}")


def say(sentence: str) -> None:
    """Tell the operator what is being done."""
    sys.stdout.write(f"\n{SAID}{json.dumps(sentence)}\n")
    sys.stdout.flush()


def run_long(*command: str, report: Callable[[str], None] = say) -> None:
    """Run a command of minutes, and pass on what it says. Raises Failed with its last lines."""
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace"
    ) as process:
        last: deque[str] = deque(maxlen=3)
        try:
            for line in process.stdout or ():
                if text := line.strip():
                    last.append(text)
                    report(text)
        except OSError:
            # The operator has gone, and the next one must not find two of them at work.
            process.kill()
            raise
    if process.returncode:
        raise _failed(command, process.returncode, last)


def node_folder(root: str, name: str) -> Path:
    """Return the directory of a node. Raises ServiceFailed if Python cannot be installed there."""
    try:
        folder = Path(root).expanduser().absolute() / name
    except RuntimeError as error:
        raise ServiceFailed(f"{root}: {error}") from None
    if re.search(r"[:$\x00-\x1f\x7f]", str(folder)):
        raise ServiceFailed(
            f"{str(folder)!r} cannot hold a node: pip and venv take no colon, dollar sign or line end there;"
            " name another --dir, or give the node another name"
        )
    return folder


@contextmanager
def installation_lock(folder: Path) -> Iterator[None]:
    """Create the directory of a node, and wait until no other command installs into it."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with (folder / "lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            say(f"another command installs into {folder}; waiting for it")
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def require_space(folder: Path, required_bytes: int) -> None:
    """Raise ServiceFailed if a directory has less free space."""
    if (free := shutil.disk_usage(folder).free) < required_bytes:
        raise ServiceFailed(
            f"{folder} has {free // 10**6} MB free, and a node needs {required_bytes // 10**6} MB for this"
            " installation; free some space there, or name another --dir"
        )


def answer_request(stream: BinaryIO, handler: Callable[..., dict[str, Any]]) -> None:
    """Answer the request in a stream: a line of JSON, followed by the files that it lists."""
    request = json.loads(stream.readline())
    files = {name: stream.read(size) for name, size in request.pop("files").items()}
    try:
        answer = handler(files, **request)
    except (ServiceFailed, OSError, ValueError) as error:
        answer = {"error": str(error)}
        if isinstance(error, OSError) and error.filename:
            answer = {"error": f"{error.filename}: {error.strerror}"}
    sys.stdout.write(f"\n{MARK}{json.dumps(answer)}\n")


def _loginctl(*arguments: str) -> str:
    """The value of one property; empty when it cannot be had."""
    try:
        return run("loginctl", *arguments).partition("=")[2]
    except (ServiceFailed, OSError):
        return ""


class Service:
    """How the node is kept running: by systemd, by the user's systemd, or by the script `keep`."""

    def __init__(self, folder: Path, name: str) -> None:
        self.folder = folder
        self.name = name
        escaped = name.replace("/", "-").replace("+", "\\x2b")
        self.unit = f"ringrift-node-{escaped}.service"
        self.kind = self._kind()
        self._systemctl = ["systemctl", *(["--user"] if self.kind == "user" else [])]

    @staticmethod
    def _kind() -> str:
        if not BOOTED.is_dir() or shutil.which("systemctl") is None:
            return "process"
        if os.geteuid() == 0:
            return "system"
        os.environ.setdefault("XDG_RUNTIME_DIR", f"/run/user/{os.geteuid()}")
        try:
            run("systemctl", "--user", "show-environment")
        except ServiceFailed:
            return "process"
        return "user"

    def check_logout(self) -> None:
        """Have the node go on when its user logs out. Raises Failed where it would end."""
        if self.kind == "system" or not BOOTED.is_dir():
            return
        number = str(os.geteuid())
        try:
            user = pwd.getpwuid(os.geteuid()).pw_name
        except KeyError:
            user = number
        if self.kind == "user":
            if _loginctl("show-user", number, "-p", "Linger") != "yes":
                subprocess.run(["loginctl", "enable-linger", number], check=False, capture_output=True)
            if _loginctl("show-user", number, "-p", "Linger") != "yes":
                raise ServiceFailed(
                    f"the node would end when {user} logs out; run this on that machine, then this command again: "
                    f"sudo loginctl enable-linger {shlex.quote(user)}"
                )
        elif _loginctl("show-user", "-p", "KillUserProcesses") == "yes":
            raise ServiceFailed(
                f"that machine ends what {user} runs at the logout (KillUserProcesses), and the systemd of {user} does "
                "not answer; install the node as root"
            )

    def install(self) -> None:
        for name, text in (("start", START), ("keep", KEEP)):
            path = self.folder / name
            path.write_text(text, encoding="utf-8")
            path.chmod(0o755)
        if self.kind == "process":
            return
        place = Path("/etc/systemd/system" if self.kind == "system" else "~/.config/systemd/user").expanduser()
        place.mkdir(parents=True, exist_ok=True)
        target = "multi-user.target" if self.kind == "system" else "default.target"
        # systemd reads quotes, specifiers and variables in a command.
        start = re.sub(r'(["\\])', r"\\\1", str(self.folder / "start")).replace("%", "%%").replace("$", "$$")
        text = UNIT.format(name=self.name, start=start, target=target)
        (place / self.unit).write_text(text, encoding="utf-8")
        run(*self._systemctl, "daemon-reload")
        run(*self._systemctl, "enable", self.unit)

    def restart(self) -> None:
        """End the node if it runs, and start it. Jobs go on under their shims, and the next process adopts them."""
        # Also where systemd keeps it from this time on.
        self._stop_kept()
        if self.kind != "process":
            # After many failures in a row systemd would refuse to start it.
            subprocess.run([*self._systemctl, "reset-failed", self.unit], check=False, capture_output=True)
            run(*self._systemctl, "restart", self.unit)
            return
        log = self.folder / "node.log"
        if log.exists() and log.stat().st_size > 64 * 1024 * 1024:
            log.replace(self.folder / "node.log.1")
        with (self.folder / "keep.log").open("wb") as said:
            subprocess.Popen(
                [str(self.folder / "keep")], stdin=subprocess.DEVNULL, stdout=said, stderr=said, start_new_session=True
            )

    def _stop_kept(self) -> None:
        """End the node that the script `keep` has started."""
        # First what would start the node again.
        if keeper := self._process("keep.pid"):
            os.kill(keeper, signal.SIGKILL)
        pid = self._process("node.pid")
        if not pid:
            return
        say("waiting for the node to end")
        os.kill(pid, signal.SIGTERM)
        deadline = time.monotonic() + STOP_S
        while self._process("node.pid") == pid:
            if time.monotonic() > deadline:
                raise ServiceFailed(f"the node (process {pid}) did not end within {STOP_S:g} s")
            # It is no child of this process, which is therefore not told of its end.
            time.sleep(0.05)

    def is_moving(self) -> bool:
        """Whether the script `keep` has started the node, and systemd is to keep it from the next restart on."""
        return self.kind != "process" and self._process("node.pid") > 0

    def pid(self) -> int:
        """The process of the node; 0 when there is none."""
        if self.kind != "process" and (
            pid := int(run(*self._systemctl, "show", "--property=MainPID", "--value", self.unit) or 0)
        ):
            return pid
        return self._process("node.pid")

    def journal(self) -> list[str]:
        """What the node wrote last; empty where nobody keeps it, or this user may not read it."""
        scope = ["--user"] if self.kind == "user" else []
        # Without what systemd says of the unit.
        chosen = ["-u", self.unit, "_TRANSPORT=stdout", "-n", "20"]
        try:
            if self.kind == "process":
                text = (self.folder / "node.log").read_bytes()[-4096:]
            else:
                command = ["journalctl", *scope, *chosen, "-o", "cat", "--no-pager", "--quiet"]
                text = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False).stdout
        except OSError:
            return []
        return text.decode("utf-8", "replace").splitlines()

    def watch_start(self) -> list[str]:
        """Start the node by hand for a moment, to hear why it fails, and leave it to systemd again."""
        run(*self._systemctl, "stop", self.unit)
        command = ["timeout", "-k", "5", str(WATCH_S), str(self.folder / "start")]
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False
        )
        subprocess.run([*self._systemctl, "start", "--no-block", self.unit], check=False, capture_output=True)
        return done.stdout.decode("utf-8", "replace").splitlines()

    def _process(self, file: str) -> int:
        """A process by the file with its number; 0 when it has ended."""
        try:
            pid = int((self.folder / file).read_text())
            # A number is given again to another process.
            there = Path(f"/proc/{pid}/cwd").samefile(self.folder)
        except (OSError, ValueError):
            return 0
        return pid if there else 0
