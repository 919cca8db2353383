"""The user-space switch that connects all nodes and forwards, drops or delays their frames.

    python -m tests.system.nemesis.switch SEED NAME=INTERFACE=MAC ...

The switch runs in its own network namespace. It reads lines of rules (see links.py) from stdin, acknowledges each with
a line, and exits when stdin closes. It replaces tc's netem and a packet filter because many kernels have neither, and
so that one component controls cuts, loss and delay for each direction of each link.
"""

from __future__ import annotations

import heapq
import itertools
import os
import random
import select
import socket
import sys
import time

from tests.system.nemesis.links import FRAME_BYTES, Link, Rule, begins_connection, decode

SOL_PACKET, PACKET_VNET_HDR, PACKET_IGNORE_OUTGOING = 263, 15, 23
SO_SNDBUFFORCE, SO_RCVBUFFORCE = 32, 33
ETH_P_ALL = 3
#: Size of struct virtio_net_hdr, which describes segmentation and checksum offload and is forwarded with the frame.
VNET_BYTES = 10
#: Maximum number of delayed frames in the queue.
MAX_WAITING = 20_000


def port(interface: str) -> socket.socket:
    plug = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL))
    plug.setsockopt(SOL_PACKET, PACKET_VNET_HDR, 1)
    plug.setsockopt(SOL_PACKET, PACKET_IGNORE_OUTGOING, 1)
    plug.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 22)
    # Frames that wait for a link's bandwidth count towards the send buffer.
    plug.setsockopt(socket.SOL_SOCKET, SO_SNDBUFFORCE, 1 << 22)
    plug.bind((interface, 0))
    plug.setblocking(False)
    return plug


class Switch:
    def __init__(self, seed: int, plugs: dict[str, tuple[socket.socket, bytes]]) -> None:
        self._rng = random.Random(seed)
        self._ports = {plug.fileno(): (name, plug) for name, (plug, _) in plugs.items()}
        self._by_mac = {mac: (name, plug) for name, (plug, mac) in plugs.items()}
        self._rules: dict[Link, Rule] = {}
        self._waiting: list[tuple[float, int, socket.socket, bytes]] = []
        self._order = itertools.count()
        self._last_due_s: dict[Link, float] = {}

    def run(self) -> None:
        poll = select.epoll()
        poll.register(0, select.EPOLLIN)
        for number in self._ports:
            poll.register(number, select.EPOLLIN)
        rest = b""
        while True:
            pause = max(self._waiting[0][0] - time.monotonic(), 0.0) if self._waiting else -1
            for number, _ in poll.poll(pause):
                if number != 0:
                    self._drain(*self._ports[number])
                    continue
                said = os.read(0, 1 << 16)
                if not said:
                    return
                *lines, rest = (rest + said).split(b"\n")
                for line in lines:
                    self._rules = decode(line.decode())
                    os.write(1, b"ok\n")
            while self._waiting and self._waiting[0][0] <= time.monotonic():
                _, _, plug, frame = heapq.heappop(self._waiting)
                _send(plug, frame)

    def _drain(self, source: str, plug: socket.socket) -> None:
        """Read a limited batch of frames from one port, so that other ports do not starve."""
        for _ in range(64):
            try:
                frame = plug.recv(FRAME_BYTES)
            except BlockingIOError:
                return
            except OSError:
                # The interface went down because its namespace is being deleted.
                return
            to = self._by_mac.get(frame[VNET_BYTES : VNET_BYTES + 6])
            if to is None:
                # All nodes know each other's MAC addresses, so broadcasts are unnecessary.
                continue
            target, out = to
            rule = self._rules.get((source, target))
            if rule is None:
                _send(out, frame)
            elif len(frame) > rule.max_frame_bytes or (rule.shut and begins_connection(frame[VNET_BYTES:])):
                continue
            elif self._rng.random() >= rule.loss:
                self._later((source, target), rule, out, frame)

    def _later(self, link: Link, rule: Rule, out: socket.socket, frame: bytes) -> None:
        wait_s = max(rule.delay_ms + self._rng.uniform(-rule.jitter_ms, rule.jitter_ms), 0.0) / 1000
        if wait_s == 0.0:
            _send(out, frame)
        elif len(self._waiting) < MAX_WAITING:
            due_s = time.monotonic() + wait_s
            if rule.keeps_order:
                due_s = self._last_due_s[link] = max(due_s, self._last_due_s.get(link, 0.0))
            heapq.heappush(self._waiting, (due_s, next(self._order), out, frame))


def _send(plug: socket.socket, frame: bytes) -> None:
    try:
        plug.send(frame)
    except OSError:
        # The queue is full or the interface is being deleted. Drop the frame, as a real network would.
        return


def main() -> None:
    seed, *ports = sys.argv[1:]
    plugs = {}
    for spec in ports:
        name, interface, mac = spec.split("=")
        plugs[name] = (port(interface), bytes.fromhex(mac.replace(":", "")))
    os.write(1, b"ready\n")
    Switch(int(seed), plugs).run()


if __name__ == "__main__":
    main()
