"""The shim, which supervises one job: it starts the job's process, enforces the lease and records the exit status.

    python -X utf8 -I -S run_shim.py JOB_DIR               runs the job
    python -X utf8 -I -S run_shim.py JOB_DIR PROGRAM ...   runs another command in the job's environment

    order.json   read once        argv, env, cwd, nice, cpus, open_files, grace_s, stop_target, margin_s, max_log_bytes,
                                  log_keywords, stdio, short_tmpdir, cache_lock, outputs, result, verdict_codes,
                                  and the pipes of an interactive job
    lease        read repeatedly  the lease expiry, in seconds on the boot-time clock
    pids.json    written first    PID, process group and start time of the job's process
    memory.json  every second     the job's memory and the limit; see `memory_samples`
    shim-killed  by the guard     exists if another process has killed the shim, but not the guard
    exit.json    written last     the exit status; written atomically, so it is either complete or missing
    stdout.log, stderr.log        the job's output; see `job_output` and `log_files`

    signal or time                action of the shim
    SIGTERM                       send SIGTERM to the job (see `stop_signals`), then SIGKILL after the grace period
    SIGUSR1                       send SIGKILL to the process group immediately
    lease - margin - grace        same as for SIGTERM
    lease - margin                send SIGKILL to the process group

After the program has exited, its other processes have the grace period; see `leftover_processes`.
The shim forks a watchdog process, the guard; see `shim_watchdog`.

The shim outlives the node process, so it must not depend on anything that an upgrade could change. It starts without
`site`, and uses only the standard library and the modules that it imports from its own directory at start-up. These
modules are also uploaded to SSH hosts, so they must run on Python 3.8.
"""

# pathlib would double the start-up time.
# ruff: noqa: PTH123

from __future__ import annotations

import json
import os
import signal
import sys

#: Importing typing would account for a fifth of the startup time, and annotations do not need it at run time.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

if TYPE_CHECKING or __package__:
    from executors.process import (
        boot_clock,
        job_output,
        job_processes,
        leftover_processes,
        memory_samples,
        oom_kills,
        program_start,
        shim_files,
        shim_watchdog,
        short_tmpdir,
        stop_signals,
    )
else:
    import boot_clock
    import job_output
    import job_processes
    import leftover_processes
    import memory_samples
    import oom_kills
    import program_start
    import shim_files
    import shim_watchdog
    import short_tmpdir
    import stop_signals

#: Maximum sleep time. Timers pause while the machine is suspended, but the boot-time clock keeps running.
MAX_SLEEP_S = 1.0
#: Exit code for a command that could not be started, as in shells.
NOT_STARTED = 127


def set_process_name() -> None:
    """Rename this process, so that a job's `pkill python` does not stop the shims of all jobs. Linux only."""
    try:
        with open("/proc/self/comm", "w", encoding="utf-8") as file:
            file.write("job-shim")
    except OSError:
        pass


def supervise_job_process(
    order: dict[str, Any],
    job_dir: str,
    pid: int,
    wake: int,
    guard: shim_watchdog.ShimWatchdog,
    output: job_output.JobOutput,
    tmpdir: short_tmpdir.ShortTmpdir,
    sampler: memory_samples.MemorySampler,
    cleanup: ExitCleanup,
) -> tuple[int, str]:
    """Wait for the job's process to exit, stopping it on request or lease expiry. Return (wait status, cause).

    The cause is `exited`, `stop` (graceful stop requested), `kill` (immediate kill requested) or `lease`.
    """
    grace_s, margin_s = order["grace_s"], order["margin_s"]
    ends_at = shim_files.read_lease(job_dir, boot_clock.seconds_since_boot())
    cause, kill_at = "exited", float("inf")
    status, is_killed = None, False
    graceful_stop = stop_signals.GracefulStop(pid, order.get("stop_target", "group"))
    while True:
        ends_at = shim_files.read_lease(job_dir, ends_at)
        now = boot_clock.seconds_since_boot()
        if now >= ends_at - margin_s and cause in ("exited", "stop"):
            cause, kill_at = "lease", now
        elif now >= ends_at - margin_s - grace_s and cause == "exited":
            cause, kill_at = "lease", ends_at - margin_s
            output.mark_stop()
            graceful_stop.begin()
        if now >= kill_at:
            is_killed = True
            output.mark_stop(is_kill=True)
            job_processes.signal_process_group(pid, signal.SIGKILL)
            kill_at = now + 0.05
        next_s = min(kill_at, graceful_stop.advance(now), ends_at - margin_s - (grace_s if cause == "exited" else 0.0))
        is_signaled = output.copy_until_readable(wake, min(max(next_s - now, 0.01), MAX_SLEEP_S))
        signals = os.read(wake, 512) if is_signaled else b""
        if status is None:
            # Slurm signals the shim and the job at the same time.
            is_stopping = cause in ("stop", "lease") or signal.SIGTERM in signals
            deadline_s = now if is_killed or signal.SIGUSR1 in signals else kill_at
            status = cleanup.poll_exit_status(pid, is_stopping, deadline_s)
            cause = cleanup.interruption or cause
        if signal.SIGCHLD in signals:
            guard.restart_if_killed()
            for orphan in job_processes.list_child_pids():
                if orphan not in (pid, guard.pid):
                    os.waitpid(orphan, os.WNOHANG)
        if status is not None:
            is_stopping = not is_killed and (cause in ("stop", "lease") or signal.SIGTERM in signals)
            if not (
                is_stopping and os.WTERMSIG(status) == signal.SIGTERM and job_processes.signal_process_group(pid, 0)
            ):
                # A program that was signaled together with the shim can exit with 0 before it has finished.
                return status, "stop" if is_stopping and cause == "exited" else cause
        if signal.SIGUSR1 in signals:
            cause, kill_at = "kill", boot_clock.seconds_since_boot()
        elif signal.SIGTERM in signals and cause == "exited":
            cause, kill_at = "stop", boot_clock.seconds_since_boot() + grace_s
            output.mark_stop()
            graceful_stop.begin()
        sampler.poll(boot_clock.seconds_since_boot(), guard.pid)
        tmpdir.restore_link()


class ExitCleanup:
    """Detects the exit of the job's process, and ends the processes that it has left behind."""

    def __init__(
        self,
        order: dict[str, Any],
        job_dir: str,
        wake: int,
        guard: shim_watchdog.ShimWatchdog,
        output: job_output.JobOutput,
    ) -> None:
        self._order = order
        self._job_dir = job_dir
        self._wake = wake
        self._guard = guard
        self._output = output
        self.leftovers = leftover_processes.LeftoverProcesses(job_dir, {}, is_stopping=False)
        #: `kill` or `lease`, if that cause ended the wait for the leftover processes.
        self.interruption = ""

    def poll_exit_status(self, pid: int, is_stopping: bool, kill_at_s: float) -> int | None:
        """Return the job process's wait status, or None if it is still running. On exit, kill the rest of its group.

        The group is spared if a requested stop killed the process. It is then usually a wrapper, such as a shell or a
        sandbox, and the program inside it keeps its grace period.
        """
        if not hasattr(os, "waitid"):
            reaped, status = os.waitpid(pid, os.WNOHANG)
            return status if reaped else None
        ended = os.waitid(os.P_PID, pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        if ended is None:
            return None
        code = ended.si_status if ended.si_code == os.CLD_EXITED else -ended.si_status
        if not (is_stopping and code == -signal.SIGTERM):
            self._end_leftover_processes(code, is_stopping, kill_at_s)
            # The process is still a zombie, so its process group ID cannot have been reused.
            job_processes.signal_process_group(pid, signal.SIGKILL)
        return os.waitpid(pid, 0)[1]

    def _end_leftover_processes(self, code: int, is_stopping: bool, kill_at_s: float) -> None:
        """Wait for the other processes, and then kill all but the filters. `code` is negative for a signal."""
        result_codes = (0, 128 + signal.SIGTERM, *self._order.get("verdict_codes", ()))
        may_have_result = code in result_codes or (is_stopping and code > 0)
        leftovers = leftover_processes.LeftoverProcesses(
            self._job_dir, self._order if may_have_result else {}, is_stopping
        )
        self.leftovers = leftovers
        now_s = boot_clock.seconds_since_boot()
        deadline_s = min(now_s + max(self._order["grace_s"], leftover_processes.FLUSH_S), kill_at_s)
        while leftovers.find_live_processes(self._guard.pid):
            now_s = boot_clock.seconds_since_boot()
            are_quiet = leftovers.are_quiet(now_s)
            if are_quiet or now_s >= deadline_s or self.interruption:
                leftovers.begin_kill(are_quiet=are_quiet)
                self._flush_filters(min(now_s + leftover_processes.FLUSH_S, kill_at_s))
                return
            self._copy_output_briefly()

    def _flush_filters(self, deadline_s: float) -> None:
        """End the input of filters such as `> >(grep -v debug)`, which a daemon can keep open, and let them exit."""
        while boot_clock.seconds_since_boot() < deadline_s and not self.interruption:
            self.leftovers.kill_all_but_filters()
            self._copy_output_briefly()
            if not self.leftovers.find_live_processes(self._guard.pid):
                return

    def _copy_output_briefly(self) -> None:
        """A request for a graceful stop changes nothing here, because its grace period would end later."""
        lease_ends_at_s = shim_files.read_lease(self._job_dir, float("inf"))
        if boot_clock.seconds_since_boot() >= lease_ends_at_s - self._order["margin_s"]:
            self.interruption = "lease"
        elif self._output.copy_until_readable(self._wake, leftover_processes.POLL_S):
            if signal.SIGUSR1 in os.read(self._wake, 512):
                self.interruption = "kill"
            self._guard.restart_if_killed()


def main(job_dir: str) -> int:
    """Run the job in `job_dir` and return the shim's exit code."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    signal.set_wakeup_fd(writer, warn_on_full_buffer=False)
    for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGUSR1):
        signal.signal(number, lambda *_: None)
    for number in (signal.SIGHUP, signal.SIGINT):
        signal.signal(number, signal.SIG_IGN)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())  # Clear the signal mask inherited from the starting thread.
    order = shim_files.read_json_record(f"{job_dir}/order.json")
    if order is None:
        print(f"shim: cannot read {job_dir}/order.json", file=sys.stderr)  # noqa: T201
        return 2
    if "cache_lock" in order:
        # The shim keeps this descriptor open to protect the job's cache. The program must not be able to unlock it.
        os.set_inheritable(order["cache_lock"], False)
    job_output.reserve_file(f"{job_dir}/{shim_files.RESERVED_EXIT_FILE}", shim_files.RESERVED_EXIT_BYTES)
    output = job_output.JobOutput(job_dir, order)
    started_at, earlier_oom_kills = boot_clock.seconds_since_boot(), oom_kills.read_oom_kill_count()
    record: dict[str, Any] = {"code": 127, "signal": 0, "cause": "spawn", "error": "", "oom": False}
    set_process_name()
    guard = shim_watchdog.ShimWatchdog(job_dir, order["margin_s"], output)
    sampler = memory_samples.MemorySampler(job_dir, order)
    sampler.poll(started_at, guard.pid)
    job_processes.become_subreaper()
    older_processes = job_processes.list_processes()
    tmpdir = program_start.shorten_tmpdir(order, job_dir)
    try:
        pid = program_start.start_job_process(order, output)
    except OSError as error:
        record["error"] = str(error)
        output.close()
    else:
        ticks = (job_processes.read_proc_stat(pid) or ("", 0))[1]
        pids = {"pid": pid, "pgid": pid, "ticks": ticks}
        shim_files.write_atomically(f"{job_dir}/pids.json", json.dumps(pids))
        cleanup = ExitCleanup(order, job_dir, reader, guard, output)
        status, cause = supervise_job_process(order, job_dir, pid, reader, guard, output, tmpdir, sampler, cleanup)
        record["oom_kills"] = max(oom_kills.read_oom_kill_count() - earlier_oom_kills, 0)
        code = -os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status)
        record.update(code=max(code, 0), signal=max(-code, 0), cause=cause)
        # A shell whose child was killed exits with 128 plus the signal number.
        killed = code in (-signal.SIGKILL, 128 + signal.SIGKILL)
        record["oom"] = killed and cause == "exited" and record["oom_kills"] > 0
        job_processes.kill_adopted_processes(boot_clock.seconds_since_boot() + job_processes.KILL_TIMEOUT_S, guard.pid)
        if not job_processes.kill_process_group(pid, job_dir, older_processes):
            record["error"] = "some of the job's processes were still running after SIGKILL"
        record["killed_writers"] = cleanup.leftovers.list_unfinished_outputs()
        if names := cleanup.leftovers.name_killed_processes():
            record["killed_processes"] = names
            output.append_note(
                f"ringrift: killed the processes that the program left running: {names}; stop them or wait for them"
            )
        output.close()
        record["had_pipes"] = output.has_pipes
        record["after_stop"] = output.measure_output_after_stop()
    short_tmpdir.delete_links(job_dir)
    record.update(started_at_s=round(started_at, 3), ended_at_s=round(boot_clock.seconds_since_boot(), 3))
    shim_files.write_exit_record(job_dir, record)
    guard.kill_watchdog_process()
    return 0


def exec_command_in_job_environment(job_dir: str, argv: list[str]) -> int:
    """Replace this process with a command that runs in the job's environment. Return only if exec fails."""
    order = shim_files.read_json_record(f"{job_dir}/order.json") or {}
    program_start.shorten_tmpdir(order, job_dir)
    try:
        program_start.exec_program({"nice": 0, "cwd": job_dir, "env": {}, **order}, argv)
    except (OSError, ValueError, TypeError) as error:
        print(f"{argv[0]} could not be started: {error}", file=sys.stderr)  # noqa: T201
    return NOT_STARTED


def run_command_line(job_dir: str, argv: list[str]) -> int:
    return exec_command_in_job_environment(job_dir, argv) if argv else main(job_dir)
