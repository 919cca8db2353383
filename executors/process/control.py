"""Starts, finds, signals and ends shims, and makes job directories.

Standard library only, for Python 3.8: this file is sent to SSH hosts together with `shim`. A process is identified by
(boot id, pid, start ticks), since the kernel gives a pid to another process sooner or later.
"""

from __future__ import annotations

import contextlib
import json
import os
import platform
import resource
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from executors.process import shim, tree_commit
from executors.storage.file_copies import NotInstalled, copy_tree

#: the soft limit of open files at the start of this process; a node raises its own, its programs get this one
OPEN_FILES = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
#: how long a shim may take to kill its program
SHIM_KILL_S = 5.0
#: the command of `shim`; names and arguments are in UTF-8, whatever the locale of the machine
SHIM = (sys.executable, "-X", "utf8", "-I", "-S", shim.__file__)
#: The variable that marks a shim with its job directory. The name must stay, although the process is called a shim: an
#: upgraded agent finds by it the shims that an earlier release started.
SHIM_VARIABLE = "RINGRIFT_KEEPER"


def restore_open_files() -> None:
    """Return to the soft limit of open files at the start of this process."""
    with contextlib.suppress(OSError, ValueError):  # the hard limit was lowered meanwhile
        resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))


class ProcessIdentity(NamedTuple):
    """One process of one boot. `ticks` is its start time in the unit of the kernel."""

    boot_id: str
    pid: int
    ticks: int


def start_ticks(pid: int) -> int:
    """The start time of a process; 0 when it has ended, also for a zombie."""
    stat = shim.proc_stat(pid)
    if stat is not None:
        return 0 if stat[0] in "ZX" else stat[1]
    if platform.system() == "Linux":
        return 0
    import psutil  # not on a host without an agent, which runs Linux

    try:
        process = psutil.Process(pid)
        return 0 if process.status() == psutil.STATUS_ZOMBIE else int(process.create_time() * 1000)
    except psutil.NoSuchProcess:
        return 0


def alive(process: ProcessIdentity, boot_id: str) -> bool:
    """Whether exactly this process still runs."""
    return process.boot_id == boot_id and process.ticks != 0 and start_ticks(process.pid) == process.ticks


def private_dir(path: Path) -> None:
    """Make a directory that only this user can read, or close an existing one to others. Raises OSError."""
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    _close_to_others(path, 0o700)


def private_file(path: Path) -> None:
    """Make a file that only this user can read, or close an existing one to others. Raises OSError."""
    path.touch(mode=0o600)
    _close_to_others(path, 0o600)


def _close_to_others(path: Path, mode: int) -> None:
    if path.stat().st_mode & 0o077:
        with contextlib.suppress(PermissionError):  # some file systems have no modes
            path.chmod(mode)


def create_job_dir(
    job_dir: Path, private: Sequence[str], tree: str, checkpoint: Path, leave_out: Sequence[str] = ()
) -> str:
    """Make a job directory with its private directories, its copy of a source tree and the link to its checkpoint.

    Returns the commit of the tree, as far as git knows it.
    Raises NotInstalled and OSError.
    """
    (job_dir / "out").mkdir(parents=True)
    (job_dir / "inputs").mkdir()
    for directory in private:
        Path(directory).mkdir(mode=0o700, parents=True, exist_ok=True)
    if tree:
        copy_tree(tree, job_dir / "tree", leave_out)
    checkpoint.mkdir(parents=True, exist_ok=True)
    (job_dir / "checkpoint").symlink_to(checkpoint, target_is_directory=True)
    return tree_commit.commit_of(tree, job_dir / "tree") if tree else ""


def require_program(argv: Sequence[str], cwd: str, env: Mapping[str, str]) -> None:
    """Raises NotInstalled when a program, or the directory where it starts, is not on this machine."""
    if not Path(cwd).is_dir():
        raise NotInstalled(f"{cwd}, where it starts, is no directory on {platform.node()}; make it there", [cwd])
    folders = [cwd] if "/" in argv[0] else os.get_exec_path(env)
    paths = [str(Path(cwd, folder, argv[0])) for folder in folders]
    if not any(map(os.path.exists, paths)):
        text = f"the program {argv[0]} could not be started: it is not on {platform.node()}"
        raise NotInstalled(f"{text}; install it there, or change the template", paths)


def start(
    job_dir: Path, order: Mapping[str, Any], lease_ends_at_s: float, boot_id: str, secrets: Mapping[str, str]
) -> ProcessIdentity:
    """Write order and lease into an existing job directory and start a shim in its own session. Raises OSError.

    `secrets` are variables of the program that are written nowhere.
    """
    shim.write_lease(str(job_dir), lease_ends_at_s)
    shim.write_atomically(str(job_dir / "order.json"), json.dumps({**order, "open_files": OPEN_FILES}))
    log = os.open(job_dir / "shim.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o640)
    try:
        # Not os.posix_spawn: the interpreters of conda and uv are built without its `setsid` argument.
        process = subprocess.Popen(
            [*SHIM, str(job_dir)],
            # the variable by which a shim is found whose process was not recorded in time
            env={**_bare_environment(), SHIM_VARIABLE: str(job_dir), shim.SECRETS: json.dumps(dict(secrets))},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
    finally:
        os.close(log)
    # `reap` collects the shim. Without a return code, subprocess would later wait for a pid that may have been reused.
    process.returncode = 0
    return ProcessIdentity(boot_id, process.pid, start_ticks(process.pid))


def _bare_environment() -> dict[str, str]:
    """The variables that an interpreter needs, without the secrets of the node."""
    return {k: v for k, v in os.environ.items() if k in ("PATH", "LANG", "LC_ALL", "LD_LIBRARY_PATH", "HOME")}


def find_marked(job_dir: Path, name: str) -> list[int]:
    """Processes with this job directory in their environment variable `name`."""
    if Path("/proc/self/environ").exists():
        return shim.find_marked(str(job_dir), name)
    import psutil

    found = []
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            if process.environ().get(name) == str(job_dir):
                found.append(process.pid)
    return found


def find_shim(job_dir: Path, boot_id: str) -> ProcessIdentity | None:
    """The live shim of a job, by its environment. Its guard has the same variable, but leads no session."""
    for pid in find_marked(job_dir, SHIM_VARIABLE):
        with contextlib.suppress(ProcessLookupError):
            if os.getsid(pid) == pid and (ticks := start_ticks(pid)):
                return ProcessIdentity(boot_id, pid, ticks)
    return None


def stop(process: ProcessIdentity, boot_id: str) -> bool:
    """Ask the shim to end its program with grace; False when the shim is gone."""
    return _signal(process, boot_id, signal.SIGTERM)


def kill(process: ProcessIdentity, boot_id: str) -> bool:
    """Ask the shim to end its program at once; False when the shim is gone."""
    return _signal(process, boot_id, signal.SIGUSR1)


def force_kill(process: ProcessIdentity, job_dir: Path, boot_id: str) -> bool:
    """Kill a shim that ignores signals, and its program; blocks. False when something survived SIGKILL."""
    _signal(process, boot_id, signal.SIGKILL)
    return end_leftovers(job_dir, boot_id)


def end(process: ProcessIdentity, job_dir: Path, boot_id: str) -> bool:
    """End a shim and its program at once; blocks. False when something survived SIGKILL.

    The shim gets time to do it itself: killed between fork and exec, it would leave a child that cannot be found.
    """
    kill(process, boot_id)
    deadline = time.monotonic() + SHIM_KILL_S
    while alive(process, boot_id) and time.monotonic() < deadline:
        time.sleep(0.01)  # an adopted shim is not our child, so the kernel does not tell of its end
    ended = force_kill(process, job_dir, boot_id)
    reap(process.pid)
    return ended


def open_process(pid: int) -> int | None:
    """A pidfd, which stays with its process when the pid is used again; None where the system has none.

    The kernel (before Linux 5.3) or a container may refuse the call although Python has it. Raises ProcessLookupError.
    """
    try:
        return os.pidfd_open(pid)
    except ProcessLookupError:
        raise
    except (AttributeError, OSError):
        return None


def _signal(process: ProcessIdentity, boot_id: str, number: int) -> bool:
    with contextlib.suppress(ProcessLookupError):
        fd = open_process(process.pid)
        try:
            # Checked after the pidfd was opened: from here on it cannot be another process.
            if alive(process, boot_id):
                _send(process.pid, fd, number)
                return True
        finally:
            if fd is not None:
                os.close(fd)
    return False


def _send(pid: int, fd: int | None, number: int) -> None:
    """Raises ProcessLookupError."""
    try:
        if fd is None:
            os.kill(pid, number)
        else:
            signal.pidfd_send_signal(fd, number)
    except ProcessLookupError:
        raise
    except (AttributeError, OSError):
        os.kill(pid, number)  # a container or a build of Python may have pidfd_open without pidfd_send_signal


def reap(pid: int) -> None:
    """Reap a process if it is an ended child."""
    # ChildProcessError: an earlier node process started it.
    with contextlib.suppress(ChildProcessError):
        os.waitpid(pid, os.WNOHANG)


def end_leftovers(job_dir: Path, boot_id: str) -> bool:
    """Kill what is left of a job whose shim is gone; blocks for up to 5 s. False when something survived SIGKILL.

    The processes are found by the recorded group, and by the job directory in their environment.
    """
    group = shim.recorded_group(str(job_dir))
    for pid in find_marked(job_dir, "RINGRIFT_JOB_DIR"):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    return shim.end_group(group, str(job_dir))


class ResultCommandError(Exception):
    """Why a result command gave no result."""


def run_result_command(job_dir: Path, argv: Sequence[str], within_s: float, most: int) -> bytes:
    """Run the result command of an ended job and return what it prints; blocks. Its stderr is in result-command.log.

    The command and its environment are those of order.json; `argv` is used when that has no command. Raises
    ResultCommandError.
    """
    argv = (shim.read_record(str(job_dir / "order.json")) or {}).get("result") or argv
    log = job_dir / "result-command.log"
    with log.open("wb") as stderr:
        process = subprocess.Popen(
            [*SHIM, str(job_dir), *argv],
            env=_bare_environment(),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=stderr,
            start_new_session=True,
        )
        output, late = _read_output(process, time.monotonic() + within_s, most), process.poll() is None
        if late:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
    if len(output) > most:
        raise ResultCommandError(f"its result command {argv[0]} printed more than the {most} bytes that are read")
    if late:
        raise ResultCommandError(f"its result command {argv[0]} did not end within {within_s:g} s")
    if process.returncode == shim.NOT_STARTED:
        raise ResultCommandError(f"its result command did not start: {log.read_text(errors='replace')[-1000:].strip()}")
    if process.returncode != 0:
        raise ResultCommandError(f"its result command {argv[0]} exited with {process.returncode}; see {log.name}")
    return output


def _read_output(process: subprocess.Popen[bytes], until_s: float, most: int) -> bytes:
    """What a process prints until it ends, until `until_s`, or until that is more than `most` bytes; blocks.

    The pipe need not be closed: a process that it left behind may hold that open for ever.
    """
    assert process.stdout is not None  # it was started with a pipe
    output, pipe = bytearray(), process.stdout.fileno()
    with process.stdout:
        os.set_blocking(pipe, False)
        while len(output) <= most:
            ended = process.poll() is not None  # checked before the read: nothing is printed after the end
            data = b""
            with contextlib.suppress(BlockingIOError):
                data = os.read(pipe, 65536)
            output += data
            if not data and (ended or time.monotonic() >= until_s):
                break
            if not data:
                time.sleep(0.01)  # the pipe may be closed long before the end, so it cannot be waited for
    return bytes(output)
