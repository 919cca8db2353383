"""Starts, finds, signals and kills shims, and creates job directories.

This module is uploaded to SSH hosts together with `shim`, so it uses only the Python 3.8 standard library. A process is
identified by (boot ID, PID, start time), because the kernel reuses PIDs.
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

from executors.process import (
    job_cache,
    job_processes,
    program_start,
    run_shim,
    shim,
    shim_files,
    short_tmpdir,
    tree_commit,
)
from executors.storage.file_copies import ProgramNotInstalled, build_uv_variables, copy_tree

#: The soft limit on open files when this process started. A node raises its own limit, but jobs get the original.
OPEN_FILES = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
#: The number of the system call, which is the same on all current Linux architectures.
PIDFD_OPEN_SYSCALL = 434
#: Time allowed for a shim to kill its job.
SHIM_KILL_TIMEOUT_S = 5.0
#: The command that runs `shim`. File names and arguments use UTF-8 regardless of the machine's locale.
SHIM = (sys.executable, "-X", "utf8", "-I", "-S", run_shim.__file__)
#: The environment variable that marks a shim with its job directory. Do not rename it: after an upgrade, the agent uses
#: it to find shims that an earlier release started.
SHIM_VARIABLE = "RINGRIFT_KEEPER"


def restore_open_file_limit() -> None:
    """Restore the soft limit on open files to its value when this process started."""
    with contextlib.suppress(OSError, ValueError):  # The hard limit may have been lowered since then.
        resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))


class ProcessIdentity(NamedTuple):
    """Uniquely identifies a process across reboots and PID reuse. `ticks` is its start time in kernel ticks."""

    boot_id: str
    pid: int
    ticks: int


def read_process_start_ticks(pid: int) -> int:
    """Return a process's start time, or 0 if it has exited or is a zombie."""
    stat = job_processes.read_proc_stat(pid)
    if stat is not None:
        return 0 if stat[0] in "ZX" else stat[1]
    if platform.system() == "Linux":
        return 0
    import psutil  # Not reached on SSH hosts, which always run Linux.

    try:
        process = psutil.Process(pid)
        return 0 if process.status() == psutil.STATUS_ZOMBIE else int(process.create_time() * 1000)
    except psutil.NoSuchProcess:
        return 0


def is_process_alive(process: ProcessIdentity, boot_id: str) -> bool:
    """Return whether the process is still running. A different process that reused the PID does not count."""
    return process.boot_id == boot_id and process.ticks != 0 and read_process_start_ticks(process.pid) == process.ticks


def ensure_private_dir(path: Path) -> None:
    """Create a directory that only this user can access, or restrict an existing directory. Raises OSError."""
    path.mkdir(mode=0o700, parents=True, exist_ok=True)
    _restrict_permissions(path, 0o700)


def ensure_private_file(path: Path) -> None:
    """Create a file that only this user can access, or restrict an existing file. Raises OSError."""
    path.touch(mode=0o600)
    _restrict_permissions(path, 0o600)


def _restrict_permissions(path: Path, mode: int) -> None:
    if path.stat().st_mode & 0o077:
        with contextlib.suppress(PermissionError):  # Some file systems do not support permissions.
            path.chmod(mode)


def create_job_dir(
    job_dir: Path, private: Sequence[str], tree: str, checkpoint: Path, leave_out: Sequence[str] = ()
) -> str:
    """Create a job directory with private subdirectories, a copy of the source tree, and a checkpoint link.

    Return the tree's Git commit, or "" if it is unknown. Raises ProgramNotInstalled and OSError.
    """
    (job_dir / "out").mkdir(parents=True)
    (job_dir / "inputs").mkdir()
    for directory in private:
        Path(directory).mkdir(mode=0o700, parents=True, exist_ok=True)
    if tree:
        copy_tree(tree, job_dir / "tree", leave_out)
    checkpoint.mkdir(parents=True, exist_ok=True)
    (job_dir / "checkpoint").symlink_to(checkpoint, target_is_directory=True)
    return tree_commit.read_source_tree_commit(tree, job_dir / "tree") if tree else ""


def require_program_installed(argv: Sequence[str], cwd: str, env: Mapping[str, str]) -> None:
    """Raise ProgramNotInstalled if the executable or its working directory does not exist on this machine."""
    if not Path(cwd).is_dir():
        raise ProgramNotInstalled(
            f"the working directory {cwd} does not exist on {platform.node()}; create it there", [cwd]
        )
    folders = [cwd] if "/" in argv[0] else os.get_exec_path(env)
    paths = [str(Path(cwd, folder, argv[0])) for folder in folders]
    if not any(map(os.path.exists, paths)):
        text = f"the program {argv[0]} could not be started: it was not found on {platform.node()}"
        raise ProgramNotInstalled(f"{text}; install it there, or change the template", paths)


def start_shim(
    job_dir: Path, order: Mapping[str, Any], lease_ends_at_s: float, boot_id: str, secrets: Mapping[str, str]
) -> ProcessIdentity:
    """Write order.json and the lease to an existing job directory, and start a shim in a new session.

    `secrets` are environment variables for the job that are never written to disk. Raises OSError.
    """
    # Only here are all of the user's variables known, including those of a command run and the secrets.
    order = {**order, "env": {**order["env"], **build_uv_variables(job_dir / "tree", {**order["env"], **secrets})}}
    with job_cache.hold_cache_of_order(order) as cache_lock:
        if cache_lock is not None:
            variables = job_cache.build_compiler_variables(Path(order["cache"]), {*order["env"], *secrets})
            order = {**order, "env": {**order["env"], **variables}, "cache_lock": cache_lock}
        return _write_order_and_spawn_shim(job_dir, order, lease_ends_at_s, boot_id, secrets)


def _write_order_and_spawn_shim(
    job_dir: Path, order: Mapping[str, Any], lease_ends_at_s: float, boot_id: str, secrets: Mapping[str, str]
) -> ProcessIdentity:
    shim_files.write_lease(str(job_dir), lease_ends_at_s)
    shim_files.write_atomically(str(job_dir / "order.json"), json.dumps({**order, "open_files": OPEN_FILES}))
    log = os.open(job_dir / "shim.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o640)
    try:
        # Avoid os.posix_spawn, because the Python builds of conda and uv do not support its `setsid` argument.
        process = subprocess.Popen(
            [*SHIM, str(job_dir)],
            # SHIM_VARIABLE allows the shim to be found even if its PID was never recorded.
            env={
                **_build_minimal_environment(),
                SHIM_VARIABLE: str(job_dir),
                program_start.SECRETS: json.dumps(dict(secrets)),
            },
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            pass_fds=[order["cache_lock"]] if "cache_lock" in order else [],
            start_new_session=True,
        )
    finally:
        os.close(log)
    # `reap_child` waits for the shim. Without a return code, subprocess would later wait for a PID that may be reused.
    process.returncode = 0
    return ProcessIdentity(boot_id, process.pid, read_process_start_ticks(process.pid))


def _build_minimal_environment() -> dict[str, str]:
    """Return the minimal environment that Python needs, which excludes the node's secrets."""
    return {k: v for k, v in os.environ.items() if k in ("PATH", "LANG", "LC_ALL", "LD_LIBRARY_PATH", "HOME")}


def find_job_pids(job_dir: Path, name: str) -> list[int]:
    """Return the PIDs of processes whose environment variable `name` is set to the job directory."""
    if Path("/proc/self/environ").exists():
        return job_processes.find_job_pids(str(job_dir), name)
    import psutil

    pids = []
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            if process.environ().get(name) == str(job_dir):
                pids.append(process.pid)
    return pids


def find_job_shim_process(job_dir: Path, boot_id: str) -> ProcessIdentity | None:
    """Find a job's running shim by its environment. The guard has the same variable, but is not a session leader."""
    for pid in find_job_pids(job_dir, SHIM_VARIABLE):
        with contextlib.suppress(ProcessLookupError):
            if os.getsid(pid) == pid and (ticks := read_process_start_ticks(pid)):
                return ProcessIdentity(boot_id, pid, ticks)
    return None


def request_graceful_stop(process: ProcessIdentity, boot_id: str) -> bool:
    """Signal the shim to stop its job gracefully. Return False if the shim has already exited."""
    return _signal_process(process, boot_id, signal.SIGTERM)


def request_job_kill(process: ProcessIdentity, boot_id: str) -> bool:
    """Signal the shim to kill its job immediately. Return False if the shim has already exited."""
    return _signal_process(process, boot_id, signal.SIGUSR1)


def force_kill(process: ProcessIdentity, job_dir: Path, boot_id: str) -> bool:
    """Kill an unresponsive shim and its job. This call blocks. Return False if a process survived SIGKILL."""
    _signal_process(process, boot_id, signal.SIGKILL)
    return kill_leftover_processes(job_dir, boot_id)


def kill_shim_and_job(process: ProcessIdentity, job_dir: Path, boot_id: str) -> bool:
    """Kill a shim and its job. This call blocks. Return False if a process survived SIGKILL.

    The shim is first given time to kill the job itself. If the shim were killed between fork and exec, its child could
    not be found.
    """
    request_job_kill(process, boot_id)
    deadline = time.monotonic() + SHIM_KILL_TIMEOUT_S
    while is_process_alive(process, boot_id) and time.monotonic() < deadline:
        time.sleep(0.01)  # Poll, because a shim from an earlier node process is not our child and cannot be waited for.
    ended = force_kill(process, job_dir, boot_id)
    reap_child(process.pid)
    return ended


def open_pidfd(pid: int) -> int | None:
    """Return a pidfd, which is safe against PID reuse, or None if pidfds are not available.

    The kernel (before Linux 5.3) or a container may reject the call even if Python has it. Raises ProcessLookupError.
    """
    try:
        return os.pidfd_open(pid) if hasattr(os, "pidfd_open") else _open_pidfd_through_libc(pid)
    except ProcessLookupError:
        raise
    except (ImportError, OSError):
        return None


def _open_pidfd_through_libc(pid: int) -> int | None:
    """conda-forge's Python, which the installer adds to a machine, lacks `os.pidfd_open`."""
    if platform.system() != "Linux":
        return None
    import ctypes  # Some Python builds lack this module.

    descriptor: int = ctypes.CDLL(None, use_errno=True).syscall(PIDFD_OPEN_SYSCALL, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "pidfd_open failed")
    return descriptor


def _signal_process(process: ProcessIdentity, boot_id: str, signal_number: int) -> bool:
    with contextlib.suppress(ProcessLookupError):
        fd = open_pidfd(process.pid)
        try:
            # Verify the identity after opening the pidfd, which from then on always refers to the same process.
            if is_process_alive(process, boot_id):
                _send_signal(process.pid, fd, signal_number)
                return True
        finally:
            if fd is not None:
                os.close(fd)
    return False


def _send_signal(pid: int, fd: int | None, number: int) -> None:
    """Send a signal, through the pidfd if possible. Raises ProcessLookupError."""
    try:
        if fd is None:
            os.kill(pid, number)
        else:
            signal.pidfd_send_signal(fd, number)
    except ProcessLookupError:
        raise
    except (AttributeError, OSError):
        os.kill(pid, number)  # Some containers and Python builds have pidfd_open but not pidfd_send_signal.


def reap_child(pid: int) -> None:
    """Reap the process if it is a child that has exited."""
    # ChildProcessError means that an earlier node process started the process.
    with contextlib.suppress(ChildProcessError):
        os.waitpid(pid, os.WNOHANG)


def kill_leftover_processes(job_dir: Path, boot_id: str) -> bool:
    """Kill the remaining processes of a job whose shim has exited. Return False if any survived SIGKILL.

    Processes are found by the recorded process group, and by the job directory in their environment. This call blocks
    for up to 5 seconds.
    """
    group = job_processes.read_recorded_process_group(str(job_dir))
    for pid in find_job_pids(job_dir, "RINGRIFT_JOB_DIR"):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    have_all_exited = job_processes.kill_process_group(group, str(job_dir))
    short_tmpdir.delete_links(str(job_dir))
    return have_all_exited


class ResultCommandError(Exception):
    """A template's result command failed. The message gives the reason."""


def run_result_command(job_dir: Path, argv: Sequence[str], within_s: float, max_bytes: int) -> bytes:
    """Run a finished job's result command and return its stdout. Its stderr is written to result-command.log.

    The command and its environment are read from order.json. `argv` is used only if that file has no result command.
    This call blocks. Raises ResultCommandError.
    """
    order = shim_files.read_json_record(str(job_dir / "order.json")) or {}
    argv = order.get("result") or argv
    log = job_dir / "result-command.log"
    # The program has already finished, so an unusable cache must not discard its result.
    optional_cache = {"cache": order.get("cache")}
    with job_cache.hold_cache_of_order(optional_cache), log.open("wb") as stderr:
        process = subprocess.Popen(
            [*SHIM, str(job_dir), *argv],
            env=_build_minimal_environment(),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=stderr,
            start_new_session=True,
        )
        output = _read_process_output_with_limits(process, time.monotonic() + within_s, max_bytes)
        timed_out = process.poll() is None
        if timed_out:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
    short_tmpdir.delete_links(str(job_dir))
    if len(output) > max_bytes:
        raise ResultCommandError(f"the output of the result command {argv[0]} exceeds the limit of {max_bytes} bytes")
    if timed_out:
        raise ResultCommandError(f"the result command {argv[0]} did not finish within {within_s:g} s")
    if process.returncode == shim.NOT_STARTED:
        raise ResultCommandError(f"the result command did not start: {log.read_text(errors='replace')[-1000:].strip()}")
    if process.returncode != 0:
        raise ResultCommandError(f"the result command {argv[0]} exited with code {process.returncode}; see {log.name}")
    return output


def _read_process_output_with_limits(process: subprocess.Popen[bytes], deadline_s: float, max_bytes: int) -> bytes:
    """Read a process's output until it exits, the deadline passes, or the output exceeds the size limit.

    This does not wait for the pipe to close, because a leftover child process could keep it open indefinitely.
    """
    assert process.stdout is not None  # The process was started with stdout=PIPE.
    output, pipe = bytearray(), process.stdout.fileno()
    with process.stdout:
        os.set_blocking(pipe, False)
        while len(output) <= max_bytes:
            ended = process.poll() is not None  # Check before reading, so that no final output is missed.
            data = b""
            with contextlib.suppress(BlockingIOError):
                data = os.read(pipe, 65536)
            output += data
            if not data and (ended or time.monotonic() >= deadline_s):
                break
            if not data:
                # Poll instead of using select, because the pipe may close long before the process exits.
                time.sleep(0.01)
    return bytes(output)
