"""A Slurm cluster of one node with four placeholder GPUs, without systemd or cgroups."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from pathlib import Path

from tests.support.node_processes import free_ports
from tests.support.waiting import wait_until

CONFIG = """
ClusterName=test
SlurmctldHost=localhost(127.0.0.1)
SlurmctldPort={ports[0]}
SlurmdPort={ports[1]}
SlurmUser=root
AuthInfo=socket={folder}/munge.sock
StateSaveLocation={folder}/state
SlurmdSpoolDir={folder}/spool
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdPidFile={folder}/slurmd.pid
SlurmdParameters=config_overrides
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU_Memory
DefMemPerCPU=2048
SchedulerParameters=batch_sched_delay=0,sched_interval=1
MailProg=/bin/true
ReturnToService=2
KillWait=30
GresTypes=gpu
Prolog={folder}/prolog
NodeName=localhost NodeAddr=127.0.0.1 CPUs=8 RealMemory=65536 Gres=gpu:4
PartitionName=main Nodes=ALL Default=YES State=UP
PartitionName=short Nodes=ALL MaxTime=5 State=UP
"""


class Slurm:
    """The daemons, whose files are all in `folder`."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.config = folder, folder / "slurm.conf"
        self._environment = os.environ | {"SLURM_CONF": str(self.config)}
        self._daemons: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        folder = self.folder
        for name in ("state", "spool"):
            (folder / name).mkdir()
        for index in range(4):  # Slurm sets CUDA_VISIBLE_DEVICES only if the files are character devices.
            (folder / f"gpu{index}").symlink_to(os.devnull)
        self.config.write_text(CONFIG.format(folder=folder, ports=free_ports(2)))
        (folder / "gres.conf").write_text(f"Name=gpu File={folder}/gpu[0-3]\n")
        (folder / "cgroup.conf").write_text("CgroupPlugin=cgroup/v1\n")  # Skips detection; no cgroup is created.
        # A test can create this file to make the compute node fail to launch jobs.
        (folder / "prolog").write_text(f"#!/bin/sh\n[ ! -e {folder}/broken ]\n")
        (folder / "prolog").chmod(0o755)
        (folder / "munge.key").touch(mode=0o600)
        (folder / "munge.key").write_bytes(os.urandom(128))
        munge_files = {"key-file": "munge.key", "socket": "munge.sock", "pid-file": "munge.pid", "seed-file": "seed"}
        self._spawn("munged", "-F", "--force", *(f"--{flag}={folder / name}" for flag, name in munge_files.items()))
        wait_until((folder / "munge.sock").exists, "munged")
        self._spawn("slurmctld", "-D")
        self._spawn("slurmd", "-D")
        wait_until(lambda: self.run("sinfo", "-h", "-o", "%t") == "idle", "the Slurm node")

    def _spawn(self, *command: str) -> None:
        with (self.folder / f"{command[0]}.log").open("ab") as log:
            self._daemons.append(subprocess.Popen(command, env=self._environment, stdout=log, stderr=log))

    def run(self, *command: str) -> str:
        return subprocess.check_output(command, env=self._environment, cwd=self.folder, text=True, timeout=60).strip()

    def pilots(self, states: str = "PENDING,RUNNING,COMPLETING") -> list[str]:
        """Return the job IDs of the pilots in these states."""
        rows = map(str.split, self.run("squeue", "-h", f"--states={states}", "-o", "%i %j").splitlines())
        return [job_id for job_id, name in rows if name.startswith("rented-")]

    def kill_processes(self, job_id: str) -> None:
        """Kill a job without notice. `scancel --signal=KILL` would send SIGTERM first."""
        pids = [int(line.split()[0]) for line in self.run("scontrol", "listpids", job_id).splitlines()[1:]]
        for pid in sorted(pid for pid in pids if pid > 0):
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def stop(self) -> None:
        for daemon in reversed(self._daemons):
            daemon.kill()
            daemon.wait()
