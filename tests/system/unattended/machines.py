"""Machines with one core each, which have their own network, process table, boot ID and home directory.

The caller must be in private network, mount and PID namespaces, whose end also ends all machines.
"""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import subprocess
import sys
import uuid
from contextlib import suppress
from pathlib import Path

import asyncssh
import psutil

from tests.support.libraries import lend_libraries
from tests.support.waiting import wait_until

ROOT = Path(__file__).resolve().parents[3]
WORKSTATION_ADDRESS = "10.0.0.250"
SYSTEM_PATH = f"{sys.base_prefix}/bin:/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin"
#: Process 1 of a machine. The line with `keep` does what the manual's entry in the crontab does.
BOOT_SCRIPT = """
hostname {name}
mount --bind ~/boot-id /proc/sys/kernel/random/boot_id
[ ! -x ~/.ringrift-node/{name}/keep ] || setsid ~/.ringrift-node/{name}/keep &
{python} -m tests.support.sshd ~ {address} 22
exit
"""


def run_script(script: str) -> None:
    subprocess.run(["bash", "-ec", script], check=True)


class Machine:
    def __init__(self, name: str, number: int, home: Path) -> None:
        self.name = name
        self.address = f"10.0.0.{number}"
        self.home = home
        self.node_folder = home / ".ringrift-node" / name
        self.has_fault = False
        cores = sorted(os.sched_getaffinity(0))
        self._core = cores[number % len(cores)]
        self._launcher: subprocess.Popen[bytes] | None = None

    def boot(self) -> None:
        (self.home / "boot-id").write_text(f"{uuid.uuid4()}\n")
        script = BOOT_SCRIPT.format(name=self.name, python=shlex.quote(sys.executable), address=self.address)
        namespaces = ["ip", "netns", "exec", self.name, "unshare", "--uts", "--pid", "--mount-proc", "--kill-child"]
        with (self.home / "console.log").open("ab") as log:
            self._launcher = subprocess.Popen(
                ["taskset", "--cpu-list", str(self._core), *namespaces, "bash", "-c", script],
                cwd=ROOT,
                env={"HOME": str(self.home), "PATH": SYSTEM_PATH, "LANG": "C.UTF-8"},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.set_link("up")
        probe = ["bash", "-c", f": < /dev/tcp/{self.address}/22"]
        wait_until(lambda: not subprocess.run(probe, capture_output=True).returncode, f"SSH on {self.name}", 120)

    def power_off(self) -> None:
        """End all processes at once. The link goes down first, so that no other machine sees a connection close."""
        assert self._launcher is not None
        self.set_link("down")
        for init in psutil.Process(self._launcher.pid).children():
            init.kill()
        self._launcher.wait()
        self._launcher = None

    def set_link(self, state: str) -> None:
        run_script(f"ip link set to-{self.name} {state}")

    def signal_processes(self, number: signal.Signals) -> None:
        signalled: set[psutil.Process] = set()
        # A process can start another before it receives its signal.
        while processes := set(self.list_processes()) - signalled:
            for process in processes:
                with suppress(psutil.NoSuchProcess):
                    process.send_signal(number)
            signalled |= processes

    def list_processes(self) -> list[psutil.Process]:
        launcher = self._launcher
        with suppress(psutil.NoSuchProcess):
            return psutil.Process(launcher.pid).children(recursive=True) if launcher else []
        return []

    def erase_data(self) -> None:
        """Delete the node's data directory. The log stays for the investigation of failures."""
        shutil.rmtree(self.node_folder / "data")


class Site:
    """The network, and the machines that belong to the fleet."""

    def __init__(self, folder: Path, ssh_folder: Path) -> None:
        self.machines: dict[str, Machine] = {}
        self._folder = folder
        self._created_count = 0
        self._user_key = asyncssh.generate_private_key("ssh-ed25519")
        self._host_key = asyncssh.generate_private_key("ssh-ed25519")
        ssh_folder.mkdir(parents=True)
        self._user_key.write_private_key(ssh_folder / "id_ed25519")
        (ssh_folder / "known_hosts").write_text(f"10.0.0.* {self._host_key.export_public_key().decode()}")
        # Hiding /run also keeps `fleet` from installing units in the systemd of the real machine.
        run_script(f"""
            mount -t tmpfs tmpfs /run
            hostname workstation
            ip link set lo up
            ip link add lan up type bridge
            ip address add {WORKSTATION_ADDRESS}/24 dev lan
        """)

    def add_machine(self, role: str) -> Machine:
        """Start a machine that has an SSH server and no node."""
        self._created_count += 1
        name = f"{role}-{self._created_count}"
        machine = Machine(name, self._created_count, self._folder / name)
        # The machines cannot reach a package index.
        lend_libraries(machine.node_folder)
        self._host_key.write_private_key(machine.home / "host")
        self._user_key.write_public_key(machine.home / "authorized")
        run_script(f"""
            ip netns add {name}
            ip link add to-{name} master lan type veth peer name eth0 netns {name}
            ip -netns {name} address add {machine.address}/24 dev eth0
            ip -netns {name} link set eth0 up
            ip -netns {name} link set lo up
        """)
        machine.boot()
        self.machines = {**self.machines, name: machine}
        return machine

    def remove_machine(self, name: str) -> None:
        # The observer's threads may be reading the previous dictionary.
        self.machines = {key: machine for key, machine in self.machines.items() if key != name}

    def list_sound_machines(self) -> list[Machine]:
        return [machine for machine in self.machines.values() if not machine.has_fault]
