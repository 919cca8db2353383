"""A Debian 12 machine under QEMU's software emulation, and a workstation that can log in to that machine."""

from __future__ import annotations

import json
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.external.containers.cluster import wait_for
from tests.external.containers.terminal import TIMEOUT_S, Terminal
from tests.support.node_processes import free_block, free_ports

#: Without address randomization, QEMU can reuse its translation of a program for the next process.
KERNEL_OPTIONS = "root=/dev/vda rw console=ttyS0 quiet mitigations=off norandmaps"
#: Only root's connection is reused, so that each command of the user `me` is a real login and logout. The guest is also
#: called localhost, because `fleet install` refuses a voter on a loopback address for a machine with any other name.
SSH_CONFIG = """
Host guest localhost
    HostName 127.0.0.1
    Port {port}
    User root
Host *
    IdentityFile {image}/key
    IdentitiesOnly yes
    UserKnownHostsFile {home}/.ssh/known_hosts
    StrictHostKeyChecking accept-new
    ConnectTimeout 20
    ServerAliveInterval 20
    LogLevel error
Match user root
    ControlMaster auto
    ControlPath {home}/control
    ControlPersist yes
"""


class RootTerminal(Terminal):
    """Runs each script in a new shell of the guest's root."""

    def try_run(self, script: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [self.home / "bin" / "ssh", "guest", f"bash -eo pipefail -c {shlex.quote(script)}"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=2 * TIMEOUT_S,
            check=False,
        )


class Guest:
    """A machine with the users `root` and `me`. Its disk is an overlay in `home`, so guests can share an image."""

    def __init__(self, image: Path, home: Path) -> None:
        self._image = image
        self._home = home
        self._qemu: subprocess.Popen[bytes] | None = None
        (self.ssh_port,) = free_ports(1)
        #: A server that listens on all interfaces of the guest at this port is also on the host's loopback address.
        self.guest_port = free_block(2)
        #: A server on the host's loopback address at this port is also on the guest's. The next port is free for Raft.
        self.host_port = free_block(2)
        #: A shell on the host, with `ringrift-node`, `ssh guest` and `ssh me@guest`.
        self.workstation = self._create_workstation()
        self.root = RootTerminal(home, {})
        self.workstation.run(f"qemu-img create -q -f qcow2 -F raw -b {image}/disk.raw disk.qcow2")

    def power_on(self, *, stays_off_after_reboot: bool = True) -> None:
        network = (
            "user,model=virtio-net-pci,restrict=on,ipv6=off",
            f"hostfwd=tcp:127.0.0.1:{self.ssh_port}-:22",
            f"hostfwd=tcp:127.0.0.1:{self.guest_port}-:{self.guest_port}",
            f"guestfwd=tcp:10.0.2.100:{self.host_port}-cmd:socat -lf /dev/null - TCP:127.0.0.1:{self.host_port}",
        )
        command = (
            *("setpriv", "--pdeathsig", "KILL"),
            *("qemu-system-x86_64", "-accel", "tcg", "-smp", "1", "-m", "3072", "-nodefaults", "-display", "none"),
            *("-kernel", self._image / "kernel", "-initrd", self._image / "initrd", "-append", KERNEL_OPTIONS),
            # With cache=unsafe, a killed QEMU could lose data that the guest has synced.
            *("-drive", "file=disk.qcow2,if=virtio,cache=writeback", "-device", "virtio-rng-pci"),
            *("-nic", ",".join(network), "-serial", "file:console.log", "-monitor", "unix:monitor,server,nowait"),
            *(["-no-reboot"] if stays_off_after_reboot else []),
        )
        self._qemu = subprocess.Popen(command, cwd=self._home, stdin=subprocess.DEVNULL)
        wait_for(self._accepts_logins, f"the guest to boot; see {self._home}/console.log")
        self._assert_no_route_outward()

    def shut_down_for_reboot(self) -> None:
        """Run `systemctl reboot`, and wait until the machine resets. The machine then stays off until `power_on`."""
        assert self._qemu
        # The shutdown can close the connection before the command returns.
        self.root.try_run("systemctl reboot")
        assert self._qemu.wait(TIMEOUT_S) == 0

    def cut_power(self) -> None:
        """Stop the machine at once. The guest loses its page cache."""
        if self._qemu:
            self._qemu.kill()
            self._qemu.wait()

    def close_guest_port(self) -> None:
        """Refuse the host's connections to `guest_port`, which QEMU accepts even if no server listens in the guest."""
        self.workstation.run(f"echo hostfwd_remove tcp:127.0.0.1:{self.guest_port} | socat -t 5 - UNIX:monitor")

    def _accepts_logins(self) -> bool:
        assert self._qemu
        assert self._qemu.poll() is None, f"QEMU exited during the boot; see {self._home}/console.log"
        return self.root.try_run("systemctl is-active systemd-user-sessions").returncode == 0

    def _assert_no_route_outward(self) -> None:
        """QEMU's DHCP server announces a gateway unless the network is restricted."""
        for family in ("-4", "-6"):
            routes = json.loads(self.root.run(f"ip {family} -json route"))
            assert not [route for route in routes if route["dst"] == "default" or "gateway" in route]

    def _create_workstation(self) -> Terminal:
        home = self._home
        (home / ".ssh").mkdir(mode=0o700)
        (home / ".ssh" / "config").write_text(SSH_CONFIG.format(port=self.ssh_port, image=self._image, home=home))
        # OpenSSH ignores HOME, so it would read the configuration and the keys of the user who runs the tests.
        (home / "bin").mkdir()
        (home / "bin" / "ssh").write_text(f'#!/bin/sh\nexec /usr/bin/ssh -F {home}/.ssh/config "$@"\n')
        (home / "bin" / "ssh").chmod(0o755)
        search_path = f"{home}/bin:{Path(sys.executable).parent}:/usr/sbin:/usr/bin"
        return Terminal(home, {"PATH": search_path, "PYTHONPATH": str(self._image / "release")})


@contextmanager
def run_guest(image: Path, home: Path, *, stays_off_after_reboot: bool = True) -> Iterator[Guest]:
    """Boot a new guest. At the end, save its journal in `home`, and discard its disk."""
    guest = Guest(image, home)
    try:
        guest.power_on(stays_off_after_reboot=stays_off_after_reboot)
        guest.root.run(f"systemctl enable --now --no-reload host-port@{guest.host_port}.socket; sync")
        yield guest
    finally:
        try:
            (home / "journal.log").write_text(guest.root.try_run("journalctl --no-pager").stdout)
        finally:
            guest.cut_power()
            guest.workstation.close()
            (home / "disk.qcow2").unlink()
