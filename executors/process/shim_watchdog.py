"""The guard, which is the watchdog process of a shim. The shim imports this module, so its rules apply here too.

The guard kills all of the job's processes if the shim exits without writing exit.json, or if the shim is frozen and
fails to enforce the lease. The lease is therefore enforced even if both the shim and the node process are killed. If
the guard is killed, the shim starts a new guard.
"""

from __future__ import annotations

import atexit
import os
import select
import signal
import time

TYPE_CHECKING = False
if TYPE_CHECKING or __package__:
    from executors.process import boot_clock, job_output, job_processes, shim_files, short_tmpdir
else:
    import boot_clock
    import job_output
    import job_processes
    import shim_files
    import short_tmpdir


class ShimWatchdog:
    """A watchdog process that kills the job if the shim dies or freezes. It detects the shim's exit through a pipe."""

    def __init__(self, job_dir: str, margin_s: float, output: job_output.JobOutput) -> None:
        self._job_dir = job_dir
        self._output = output
        self._margin_s = margin_s
        self._shim = os.getpid()
        self._lifeline, self._held = os.pipe()
        # The guard must not mistake an exception in the shim, such as a full disk, for a kill.
        atexit.register(os.write, self._held, b"x")
        self.pid = 0
        self.start()

    def start(self) -> None:
        """Fork a guard process, either initially or to replace a guard that was killed."""
        self.pid = os.fork()
        if self.pid:
            return
        try:
            os.setpgid(0, 0)  # Use a separate group, so that killing the shim's group does not kill the guard.
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            os.close(self._held)
            self._kill_job_if_shim_fails()
        finally:
            os._exit(0)

    def restart_if_killed(self) -> None:
        """Start a new guard if the current guard was killed."""
        if os.waitpid(self.pid, os.WNOHANG)[0]:
            self.start()

    def kill_watchdog_process(self) -> None:
        """Kill the guard. Call this after the job has exited and exit.json has been written."""
        os.kill(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)

    def _kill_job_if_shim_fails(self) -> None:
        was_shim_killed = False
        while True:
            # The shim kills the job at the start of the safety margin. The guard acts halfway through the margin.
            ends_at_s = shim_files.read_lease(self._job_dir, 0.0)
            remaining_s = ends_at_s - self._margin_s / 2 - boot_clock.seconds_since_boot()
            if remaining_s <= 0 and os.getppid() == self._shim:
                os.kill(self._shim, signal.SIGKILL)
            elif not select.select([self._lifeline], [], [], max(remaining_s, 0.0))[0]:
                continue
            else:
                was_shim_killed = not os.read(self._lifeline, 1)
            break
        if shim_files.read_json_record(f"{self._job_dir}/exit.json") is None:
            for _ in range(2):
                process_group = job_processes.read_recorded_process_group(self._job_dir)
                job_processes.kill_process_group(process_group, self._job_dir)
                # Let a newly forked process call exec, so that the next pass can find it.
                time.sleep(job_processes.EXEC_DELAY_S)
            self._output.close_after_shim_failure()
            short_tmpdir.delete_links(self._job_dir)
            if was_shim_killed:  # This comes last, so that a kill of the whole container has reached the guard by now.
                shim_files.write_atomically(f"{self._job_dir}/{shim_files.SHIM_KILLED_FILE}", "")
