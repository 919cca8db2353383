"""The process over one job: starts its program, watches its lease and records its exit code.

    python -X utf8 -I -S shim.py JOB_DIR                 runs the program of the job
    python -X utf8 -I -S shim.py JOB_DIR PROGRAM ...     runs another program in the environment of the job

    order.json   read once       argv, env, cwd, nice, cpus, open_files, grace_s, margin_s, max_log_bytes, and pipes for
                                 stdin and stdout where somebody talks with the program
    lease        read each time  the boot-time second at which the lease is over
    pids.json    written         after the start: pid, pgid, start ticks of the program
    exit.json    written last    how the program ended; by rename, so it is complete or missing
    stdout.log, stderr.log       output of the program; halved when a file grows over max_log_bytes

    signal or time               what the shim does
    SIGTERM                      SIGTERM to the program's group, SIGKILL after the grace
    SIGUSR1                      SIGKILL to the group at once
    lease - margin - grace       the same as SIGTERM
    lease - margin               SIGKILL to the group

A child process, the guard, waits until the shim is gone without an exit.json, or has let a lease lapse because it is
frozen, and then kills everything of the job. So the lease holds even when shim and node process are both killed. A
guard that is killed is replaced.

The shim outlives the node process, so it depends on nothing that an upgrade could change: one file, the standard
library, started without `site`. The node process imports the file formats from here. The file is also sent to SSH hosts
and therefore runs on Python 3.8.
"""

# pathlib would double the start-up time.
# ruff: noqa: PTH105, PTH116, PTH123, PTH208

from __future__ import annotations

import errno
import json
import os
import select
import signal
import sys
import time

#: importing typing would take a fifth of the start-up time; annotations do not need it at run time
TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

#: The longest sleep. Timers stand still while a machine is suspended, the boot-time clock does not.
LONGEST_SLEEP_S = 1.0
#: how long a group may take to disappear after SIGKILL (a process may be in an uninterruptible read)
KILL_S = 5.0
#: <linux/prctl.h>
PR_SET_CHILD_SUBREAPER = 36
#: the exit code of a program that could not be started, as in shells
NOT_STARTED = 127
#: the variable of a shim with further variables of its program as JSON, which are in no file
SECRETS = "RINGRIFT_PROGRAM_ENV"
#: a program may be between fork and exec when its shim dies, without the variable that marks it
EXEC_S = 0.1


def boot_s() -> float:
    """Seconds since some fixed moment of this boot, counting suspended time."""
    # CLOCK_MONOTONIC stops during sleep on Linux and goes on during sleep on macOS.
    clock = getattr(time, "CLOCK_BOOTTIME", None)
    return time.clock_gettime(time.CLOCK_MONOTONIC if clock is None else clock)


def write_atomically(path: str, text: str) -> None:
    """Replace a small file by rename: readers see the old or the new text. Other users cannot read it."""
    beside = f"{path}.{os.getpid()}.partial"
    with open(beside, "w", encoding="utf-8", opener=_private) as file:
        file.write(text)
    os.replace(beside, path)


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)


def write_lease(job_dir: str, ends_at_s: float) -> None:
    """Set the boot-time second at which the lease is over."""
    write_atomically(f"{job_dir}/lease", f"{ends_at_s:.3f}\n")


def read_lease(job_dir: str, otherwise: float) -> float:
    """The boot-time second at which the lease is over; `otherwise` when the file cannot be read."""
    try:
        with open(f"{job_dir}/lease", encoding="utf-8") as file:
            return float(file.read(64))
    except (OSError, ValueError):
        return otherwise


def read_record(path: str) -> dict[str, Any] | None:
    """A JSON object written by `write_atomically`, or None when it is not there."""
    try:
        with open(path, encoding="utf-8") as file:
            value = json.loads(file.read(1 << 20))
    except (OSError, ValueError):
        return None
    return value if isinstance(value, dict) else None


def proc_stat(pid: int) -> tuple[str, int] | None:
    """State letter and start ticks of a process from /proc; None when it is gone or there is no /proc."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            fields = file.read(4096).rpartition(b")")[2].split()
    except OSError:
        return None
    return (fields[0].decode(), int(fields[19])) if len(fields) > 19 else None


def find_marked(job_dir: str, name: str = "RINGRIFT_JOB_DIR") -> list[int]:
    """Processes with this job directory in their environment variable `name`, whatever group they moved to."""
    marker = f"{name}=".encode() + os.fsencode(job_dir)
    found = []
    try:
        entries = os.listdir("/proc")
    except OSError:
        return []
    for entry in entries:
        if not entry.isdigit():
            continue
        try:
            with open(f"/proc/{entry}/environ", "rb") as file:
                environment = file.read()
        except OSError:
            continue
        if marker in environment.split(b"\0"):
            found.append(int(entry))
    return found


def adopt_orphans() -> None:
    """Become the parent of orphaned descendants of the program (Linux only).

    A grandchild with a session of its own and an empty environment cannot be found otherwise. Call this before the
    program starts, since only later orphans are adopted.
    """
    if sys.platform != "linux":
        return
    try:
        import ctypes  # not needed elsewhere, and it takes a millisecond or two

        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    except (ImportError, OSError, AttributeError):
        pass  # Python without ctypes, or a C library without prctl; orphans are still found by their environment


def children() -> list[int]:
    """The children of this process, adopted ones included; none where the kernel does not list them."""
    try:
        with open(f"/proc/{os.getpid()}/task/{os.getpid()}/children", encoding="utf-8") as file:
            return [int(pid) for pid in file.read().split()]
    except (OSError, ValueError):
        return []


def end_orphans(deadline: float, guard: int) -> None:
    """SIGKILL adopted processes, and those that they leave, until a boot-time second."""
    while (orphans := [pid for pid in children() if pid != guard]) and boot_s() < deadline:
        for pid in orphans:
            try:
                os.kill(pid, signal.SIGKILL)
                os.waitpid(pid, os.WNOHANG)
            except (ProcessLookupError, ChildProcessError):
                pass
        time.sleep(0.002)  # a moment later the killed process is a zombie, and its children are adopted


def signal_group(pgid: int, number: int) -> bool:
    """Signal a process group; False when it has no members."""
    try:
        os.killpg(pgid, number)
    except ProcessLookupError:
        return False
    except PermissionError:  # macOS answers so for a group of zombies
        return number != 0
    return True


def end_group(pgid: int, job_dir: str) -> bool:
    """SIGKILL the group and everything that left it; False when something remains after KILL_S."""
    deadline = boot_s() + KILL_S
    while True:
        there = signal_group(pgid, signal.SIGKILL) if pgid else False
        for pid in find_marked(job_dir):
            there = True
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
        if not there:
            return True
        if boot_s() > deadline:
            return False
        time.sleep(0.005)  # these are grandchildren: the kernel does not tell when they are gone


class Guard:
    """A child of the shim that kills the job when the shim is killed or frozen. A pipe tells it of the shim's end."""

    def __init__(self, job_dir: str, margin_s: float) -> None:
        self._job_dir = job_dir
        self._margin_s = margin_s
        self._shim = os.getpid()
        self._lifeline, self._held = os.pipe()
        self.pid = 0
        self.start()

    def start(self) -> None:
        """Start a guard, the first or one in place of a killed one."""
        self.pid = os.fork()
        if self.pid:
            return
        try:
            os.setpgid(0, 0)  # who kills the shim's group does not kill the guard
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            os.close(self._held)
            self._watch()
        finally:
            os._exit(0)

    def reap(self) -> None:
        """Replace a guard that was killed."""
        if os.waitpid(self.pid, os.WNOHANG)[0]:
            self.start()

    def end(self) -> None:
        """End the guard: the job is over and exit.json is written."""
        os.kill(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)

    def _watch(self) -> None:
        while True:
            # The shim kills at the beginning of the margin; the guard waits for half of it.
            left_s = read_lease(self._job_dir, 0.0) - self._margin_s / 2 - boot_s()
            if left_s <= 0 and os.getppid() == self._shim:
                os.kill(self._shim, signal.SIGKILL)
            elif not select.select([self._lifeline], [], [], max(left_s, 0.0))[0]:
                continue
            break
        if read_record(f"{self._job_dir}/exit.json") is None:
            for _ in range(2):
                end_group(recorded_group(self._job_dir), self._job_dir)
                time.sleep(EXEC_S)  # until a forked process has become a program that can be found


def recorded_group(job_dir: str) -> int:
    """The process group of the job's program; 0 when the recorded process is gone."""
    record = read_record(f"{job_dir}/pids.json") or {}
    pid, ticks = record.get("pid"), record.get("ticks")
    if not isinstance(pid, int) or not isinstance(ticks, int):
        return 0
    return pid if (proc_stat(pid) or ("", 0))[1] == ticks else 0


def oom_kills() -> int:
    """How often the kernel killed for memory: in this control group if that is counted, else on the machine."""
    paths = ["/proc/vmstat"]
    try:
        with open("/proc/self/cgroup", encoding="utf-8") as file:
            group = file.readline(4096).strip().partition("::")[2]
        if group:
            paths.insert(0, f"/sys/fs/cgroup{group}/memory.events")
    except OSError:
        pass
    for path in paths:
        try:
            with open(path, encoding="utf-8") as file:
                for line in file:
                    name, _, value = line.partition(" ")
                    if name == "oom_kill":
                        return int(value)
        except (OSError, ValueError):
            continue
    return 0


def halve_log(path: str, most: int) -> None:
    """Move the newer half of a log that is too long to `path.1` and truncate it.

    The program has the file open for appending, so the file cannot be renamed. Output between the copy and the
    truncation is lost.
    """
    try:
        size = os.stat(path).st_size
        if size <= most:
            return
        with open(path, "rb") as file:
            file.seek(size - most // 2)
            newer = file.read(most // 2)
        with open(path + ".1.partial", "wb") as file:
            file.write(newer)
        os.replace(path + ".1.partial", path + ".1")
        os.truncate(path, 0)
    except OSError:
        return  # the disk is full or the directory is gone: the job matters more than its log


def exec_program(order: dict[str, Any], argv: list[str]) -> None:
    """Replace this process by a program, with the environment and limits of an order.

    Raises OSError, ValueError and TypeError when it cannot be started.
    """
    import resource  # the shim itself does not need it

    if order["nice"]:
        os.nice(order["nice"])
    # During an upgrade the node process may be older than this file.
    if order.get("cpus") and hasattr(os, "sched_setaffinity"):
        os.sched_setaffinity(0, order["cpus"])
    if order.get("open_files") is not None:
        try:
            _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
            resource.setrlimit(resource.RLIMIT_NOFILE, (order["open_files"], hard))
        except (OSError, ValueError):
            pass  # the hard limit is lower than it was: the program gets that
    clear_oom_protection()
    os.chdir(order["cwd"])
    check_first_line(argv[0], order["env"])
    env = {**order["env"], **json.loads(os.environ.get(SECRETS, "{}"))}
    os.execvpe(argv[0], argv, env)  # noqa: S606


def check_first_line(program: str, env: dict[str, str]) -> None:
    """Raise FileNotFoundError for a script whose first line names no program.

    The kernel says "No such file or directory" there, as if the script were missing.
    """
    folders = [""] if "/" in program else [f"{folder}/" for folder in os.get_exec_path(env)]
    path = next((folder + program for folder in folders if os.access(folder + program, os.X_OK)), "")
    try:
        with open(path, "rb") as file:
            line = file.readline(256)
    except OSError:
        return  # the kernel says what is wrong with it
    fault = ""
    if line.startswith(b"\xef\xbb\xbf#!"):
        fault = "has a byte order mark before #!; save the file without it"
    elif line.startswith(b"#!") and line.endswith(b"\r\n"):
        fault = "ends in a carriage return; save the file with the line ends of Unix"
    elif line.startswith(b"#!") and (names := line[2:].split()) and not os.access(names[0], os.F_OK):
        fault = f"names {os.fsdecode(names[0])}, which does not exist"
    if fault:
        raise FileNotFoundError(errno.ENOENT, f"the first line of {path} {fault}")


def clear_oom_protection(score: str = "/proc/self/oom_score_adj") -> None:
    """Undo the protection from the OOM killer that the node process may have (Linux)."""
    try:
        with open(score, encoding="utf-8") as file:
            if int(file.read(16)) >= 0:
                return
        with open(score, "w", encoding="utf-8") as file:
            file.write("0")
    except (OSError, ValueError):
        pass  # no Linux, or nothing that may be changed


def start(order: dict[str, Any], job_dir: str) -> int:
    """Start the program as the leader of its own group; returns its pid.

    Raises OSError with the program's name when it could not be started.
    """
    append = os.O_WRONLY | os.O_CREAT | os.O_APPEND
    streams = [
        os.open(order.get("stdin") or os.devnull, os.O_RDONLY),
        os.open(order.get("stdout") or f"{job_dir}/stdout.log", append, 0o640),
        os.open(f"{job_dir}/stderr.log", append, 0o640),
    ]
    reader, writer = os.pipe()  # closed by a successful exec, written to by a failed one
    pid = os.fork()
    if pid == 0:
        try:
            os.setpgid(0, 0)
            for target, stream in enumerate(streams):
                os.dup2(stream, target)
            for number in (signal.SIGPIPE, signal.SIGHUP, signal.SIGINT):
                signal.signal(number, signal.SIG_DFL)
            exec_program(order, order["argv"])
        except (OSError, ValueError, TypeError) as error:
            os.write(writer, str(error).encode()[:2048])
        finally:
            os._exit(127)
    os.close(writer)
    try:
        os.setpgid(pid, pid)  # parent and child both do this, so that the group exists before anybody signals it
    except OSError:
        pass
    for stream in streams:
        os.close(stream)
    error_text = os.read(reader, 4096).decode("utf-8", "replace")  # it may be cut within a character
    os.close(reader)
    if error_text:
        os.waitpid(pid, 0)
        raise OSError(f"{order['argv'][0]} could not be started in {order['cwd']}: {error_text}")
    return pid


def supervise(order: dict[str, Any], job_dir: str, pid: int, wake: int, guard: Guard) -> tuple[int, str]:
    """Wait for the end of the program, and end it when it is time; returns its wait status and the cause.

    The cause is `exited`, `stop` (asked, with grace), `kill` (asked, at once) or `lease`.
    """
    grace_s, margin_s, most = order["grace_s"], order["margin_s"], order["max_log_bytes"]
    ends_at = read_lease(job_dir, boot_s())
    cause, kill_at = "exited", float("inf")
    while True:
        ends_at = read_lease(job_dir, ends_at)
        now = boot_s()
        if now >= ends_at - margin_s and cause in ("exited", "stop"):
            cause, kill_at = "lease", now
        elif now >= ends_at - margin_s - grace_s and cause == "exited":
            cause, kill_at = "lease", ends_at - margin_s
            signal_group(pid, signal.SIGTERM)
        if now >= kill_at:
            signal_group(pid, signal.SIGKILL)
            kill_at = now + 0.05
        next_s = min(kill_at, ends_at - margin_s - (grace_s if cause == "exited" else 0.0))
        ready, _, _ = select.select([wake], [], [], min(max(next_s - now, 0.01), LONGEST_SLEEP_S))
        came = os.read(wake, 512) if ready else b""
        status = exit_status(pid)
        if status is not None:
            return status, cause
        if signal.SIGCHLD in came:
            guard.reap()
            for orphan in children():
                if orphan not in (pid, guard.pid):
                    os.waitpid(orphan, os.WNOHANG)
        if signal.SIGUSR1 in came:
            cause, kill_at = "kill", boot_s()
        elif signal.SIGTERM in came and cause == "exited":
            cause, kill_at = "stop", boot_s() + grace_s
            signal_group(pid, signal.SIGTERM)
        for name in ("stdout.log", "stderr.log"):
            halve_log(f"{job_dir}/{name}", most)


def exit_status(pid: int) -> int | None:
    """The wait status of the program; None while it runs. The rest of its group is killed at its end."""
    if hasattr(os, "waitid"):
        if os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is None:
            return None
        # It is still a zombie, so no other group can have its number yet.
        signal_group(pid, signal.SIGKILL)
    reaped, status = os.waitpid(pid, os.WNOHANG)
    return status if reaped else None


def main(job_dir: str) -> int:
    """Run the job of this directory; returns the exit code of the shim."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
    for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGUSR1):
        signal.signal(number, lambda *_: None)
    for number in (signal.SIGHUP, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())  # the mask is inherited from the thread that started the shim
    order = read_record(f"{job_dir}/order.json")
    if order is None:
        print(f"shim: {job_dir}/order.json cannot be read", file=sys.stderr)  # noqa: T201
        return 2
    started_at, kills = boot_s(), oom_kills()
    record: dict[str, Any] = {"code": 127, "signal": 0, "cause": "spawn", "error": "", "oom": False}
    guard = Guard(job_dir, order["margin_s"])
    adopt_orphans()
    try:
        pid = start(order, job_dir)
    except OSError as error:
        record["error"] = str(error)
    else:
        ticks = (proc_stat(pid) or ("", 0))[1]
        write_atomically(f"{job_dir}/pids.json", json.dumps({"pid": pid, "pgid": pid, "ticks": ticks}))
        status, cause = supervise(order, job_dir, pid, reader, guard)
        code = -os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status)
        record.update(code=max(code, 0), signal=max(-code, 0), cause=cause)
        # A shell whose child was killed exits with 128 + the signal.
        killed = code in (-signal.SIGKILL, 128 + signal.SIGKILL)
        record["oom"] = killed and cause == "exited" and oom_kills() > kills
        end_orphans(boot_s() + KILL_S, guard.pid)
        if not end_group(pid, job_dir):
            record["error"] = "some of its processes did not disappear after SIGKILL"
    record.update(started_at_s=round(started_at, 3), ended_at_s=round(boot_s(), 3))
    write_atomically(f"{job_dir}/exit.json", json.dumps(record))
    guard.end()
    return 0


def run_command(job_dir: str, argv: list[str]) -> int:
    """Replace this process by a program in the environment of the job; returns only when that failed."""
    order = read_record(f"{job_dir}/order.json") or {}
    try:
        exec_program({"nice": 0, "cwd": job_dir, "env": {}, **order}, argv)
    except (OSError, ValueError, TypeError) as error:
        print(f"{argv[0]} could not be started: {error}", file=sys.stderr)  # noqa: T201
    return NOT_STARTED


if __name__ == "__main__":
    sys.exit(run_command(sys.argv[1], sys.argv[2:]) if sys.argv[2:] else main(sys.argv[1]))
