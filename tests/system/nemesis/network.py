"""One network namespace for each node and one for the clients, connected by a user-space switch.

Resource names contain the process ID (`rrn-PID-...`), so the next run can remove the leftovers of a crashed run.
Interfaces are created inside the namespaces, so the host's network is unaffected.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.system.nemesis.links import Rules, encode, merged

PREFIX = "rrn"
NETNS = Path("/run/netns")
SUBNET = "10.203.0"
CLIENTS = "clients"
CLONE_NEWNET = 0x40000000
ROOT = Path(__file__).resolve().parents[3]
#: The addresses of a NAT router and of its host. Every such host has the same address, like a container.
ROUTER_ADDRESS, PRIVATE_ADDRESS = "10.204.0.1", "10.204.0.2"
NAT_RULES = """
table ip router {
    chain outgoing { type nat hook postrouting priority srcnat; oifname eth0 masquerade; }
    chain incoming { type filter hook input priority filter; policy drop; }
}
"""


def missing() -> str:
    """Return the reason why this machine cannot run the tests, or an empty string if it can."""
    if os.geteuid() != 0:
        return "it needs root, for network namespaces"
    for tool in ("ip", "nsenter", "mount"):
        if shutil.which(tool) is None:
            return f"the command {tool} is missing (Debian packages iproute2, util-linux, mount)"
    probe = f"{PREFIX}-{os.getpid()}-probe"
    tried = _run("ip", "netns", "add", probe, check=False)
    if tried.returncode:
        return f"network namespaces cannot be made here ({tried.stderr.strip()})"
    try:
        tried = _run("ip", "-n", probe, "link", "add", "one", "type", "veth", "peer", "name", "two", check=False)
        return f"pairs of interfaces cannot be made here ({tried.stderr.strip()})" if tried.returncode else ""
    finally:
        _run("ip", "netns", "del", probe)


def find_missing_for_wide_area() -> str:
    """Like `missing`, for a network with NAT and limited bandwidth."""
    tools = [tool for tool in ("nft", "tc", "cc") if shutil.which(tool) is None]
    packages = "Debian packages nftables, iproute2, gcc"
    return missing() or (f"the command {tools[0]} is missing ({packages})" if tools else "")


def sweep() -> None:
    """Remove the processes, namespaces and mounts that finished runs left behind."""
    for name in sorted(p.name for p in NETNS.iterdir()) if NETNS.is_dir() else []:
        if (found := re.match(rf"^{PREFIX}-(\d+)-", name)) and not _alive(int(found[1])):
            _remove(name)
    for line in Path("/proc/mounts").read_text().splitlines():
        source, target, *_ = line.split()
        if (found := re.match(rf"^{PREFIX}-(\d+)$", source)) and not _alive(int(found[1])):
            _run("umount", "--lazy", target.replace("\\040", " "), check=False)


def _alive(pid: int) -> bool:
    """Return whether the process can be a running test. Any Python script can open a network."""
    if pid == os.getpid():
        return False
    with contextlib.suppress(OSError):
        command = Path(f"/proc/{pid}/cmdline").read_bytes()
        return any(ours in command for ours in (b"python", b"pytest", b"execnet"))
    return False


def _remove(namespace: str) -> None:
    for pid in _run("ip", "netns", "pids", namespace, check=False).stdout.split():
        # The current process is itself in the clients' namespace.
        if int(pid) != os.getpid():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
    _run("ip", "netns", "del", namespace, check=False)


def _run(*command: str, check: bool = True) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, check=check)


def _run_ip_commands(namespace: str, *lines: str) -> None:
    subprocess.run(["ip", "-n", namespace, "-batch", "-"], input="\n".join(lines).encode(), check=True)


class Network:
    """A context manager for the network of one scenario.

    The thread that enters the context moves permanently into the clients' namespace, as does anything it starts later.
    Each host in `behind_nat` gets its own router, which has the host's address and drops incoming connections.
    """

    def __init__(self, names: Sequence[str], seed: int, behind_nat: Sequence[str] = ()) -> None:
        self._routers = {name: f"{name}-router" for name in behind_nat}
        self._numbers = {name: n for n, name in enumerate([CLIENTS, *names], 1)}
        self._seed = seed
        self._layers: dict[int, Rules] = {}
        self._next = 0
        self._switch: subprocess.Popen[bytes] | None = None

    def address(self, name: str) -> str:
        return f"{SUBNET}.{self._numbers[name]}"

    def launcher(self, name: str) -> tuple[str, ...]:
        """Return the command prefix that runs a command in a node's namespace."""
        return ("nsenter", f"--net={NETNS / _namespace(name)}")

    def list_processes(self, name: str) -> list[int]:
        """Return the IDs of the processes in a node's namespace, which include its jobs."""
        return [int(pid) for pid in _run("ip", "netns", "pids", _namespace(name)).stdout.split()]

    def limit_bandwidth(self, name: str, up_mbit: float, down_mbit: float, buffer_ms: int) -> None:
        """Set the bandwidth of a host's link, which all of its connections share."""
        ends = ((self._routers.get(name, name), "eth0", up_mbit), ("switch", f"p-{name}", down_mbit))
        for host, interface, mbit in ends:
            burst_bytes = max(round(mbit * 125), 3_100)  # One millisecond, or two frames.
            limits = ("rate", f"{mbit}mbit", "burst", str(burst_bytes), "latency", f"{buffer_ms}ms")
            _run("tc", "-n", _namespace(host), "qdisc", "replace", "dev", interface, "root", "tbf", *limits)

    def set_ipv4_option(self, name: str, option: str, value: str) -> None:
        """Change a sysctl in one host's namespace."""
        _run(*self.launcher(name), "sh", "-c", f"echo {value} > /proc/sys/net/ipv4/{option}")

    def __enter__(self) -> Self:
        try:
            self._wire()
        except BaseException:
            self._take_down()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._take_down()

    @contextlib.contextmanager
    def rules(self, rules: Rules) -> Iterator[None]:
        """Apply these rules in addition to those of other faults, for the duration of the context."""
        self._next += 1
        key = self._next
        self._layers[key] = rules
        self._tell()
        try:
            yield
        finally:
            del self._layers[key]
            self._tell()

    def _tell(self) -> None:
        switch = self._switch
        assert switch is not None
        assert switch.stdin is not None
        assert switch.stdout is not None
        switch.stdin.write(encode(merged(self._layers.values())).encode() + b"\n")
        switch.stdin.flush()
        if switch.stdout.readline() != b"ok\n":
            raise RuntimeError(f"the switch ended with {switch.poll()}")

    def _wire(self) -> None:
        middle = _namespace("switch")
        for name in ("switch", *self._numbers, *self._routers.values()):
            _run("ip", "netns", "add", _namespace(name))
        for name in self._numbers:
            own = _namespace(self._routers.get(name, name))
            _run("ip", "-n", middle, "link", "add", f"p-{name}", "type", "veth", "peer", "name", "eth0", "netns", own)
            _run("ip", "-n", middle, "link", "set", f"p-{name}", "up")
            lines = [
                "link set lo up",
                f"link set eth0 address {self._mac(name)}",
                f"address add {self.address(name)}/24 dev eth0",
                "link set eth0 up",
                # A partition must only drop frames. Without these entries, connecting to an unreachable address fails
                # immediately.
                *(
                    f"neigh replace {self.address(o)} lladdr {self._mac(o)} dev eth0"
                    for o in self._numbers
                    if o != name
                ),
            ]
            _run_ip_commands(own, *lines)
        for name, router in self._routers.items():
            self._connect_to_router(name, router)
        ports = [f"{name}=p-{name}={self._mac(name)}" for name in self._numbers]
        command = [
            *self.launcher("switch"),
            sys.executable,
            "-m",
            "tests.system.nemesis.switch",
            str(self._seed),
            *ports,
        ]
        self._switch = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT, start_new_session=True
        )
        assert self._switch.stdout is not None
        if self._switch.stdout.readline() != b"ready\n":
            raise RuntimeError("the switch does not start")
        enter(NETNS / _namespace(CLIENTS))

    def _connect_to_router(self, name: str, router: str) -> None:
        _run_ip_commands(
            _namespace(router),
            f"link add lan type veth peer name eth0 netns {_namespace(name)}",
            f"address add {ROUTER_ADDRESS}/24 dev lan",
            "link set lan up",
        )
        _run_ip_commands(
            _namespace(name),
            "link set lo up",
            f"address add {PRIVATE_ADDRESS}/24 dev eth0",
            "link set eth0 up",
            f"route add {SUBNET}.0/24 via {ROUTER_ADDRESS}",
        )
        self.set_ipv4_option(router, "ip_forward", "1")
        _run(*self.launcher(router), "nft", NAT_RULES)

    def _mac(self, name: str) -> str:
        return f"02:00:00:00:cb:{self._numbers[name]:02x}"

    def _take_down(self) -> None:
        if self._switch is not None:
            assert self._switch.stdin is not None
            self._switch.stdin.close()
            self._switch.wait(10)
            assert self._switch.stdout is not None
            self._switch.stdout.close()
        for name in ("switch", *self._numbers, *self._routers.values()):
            _remove(_namespace(name))


def enter(namespace: Path) -> None:
    """Move this thread, and those it starts, into a network namespace."""
    libc = ctypes.CDLL(None, use_errno=True)
    with namespace.open() as handle:
        if libc.setns(handle.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(namespace))


def _namespace(name: str) -> str:
    return f"{PREFIX}-{os.getpid()}-{name}"


def mounted(folder: Path, size_bytes: int) -> None:
    """Mount a small in-memory file system on `folder`. Use `unmount` to remove it."""
    folder.mkdir(parents=True)
    source = f"{PREFIX}-{os.getpid()}"
    _run("mount", "-t", "tmpfs", "-o", f"size={size_bytes},mode=700", source, str(folder))


def resize_mount(folder: Path, size_bytes: int) -> None:
    _run("mount", "-o", f"remount,size={size_bytes}", str(folder))


def unmount(folder: Path, patience_s: float = 5.0) -> None:
    """Remove a mount, and the mounts below it."""
    deadline = time.monotonic() + patience_s
    while _run("umount", "--recursive", str(folder), check=False).returncode and time.monotonic() < deadline:
        time.sleep(0.1)  # A recently killed process still holds the mount.
    _run("umount", "--lazy", str(folder), check=False)
