"""The delay, loss and bandwidth of the fleet's links."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from tests.system.nemesis.links import Rule
from tests.system.nemesis.network import Network

#: File sizes and bandwidths are both divided by this number, so that transfers take their real time but less CPU time.
#: The nodes' own messages keep their size.
SCALE = 20
LOSS = 0.001


class AccessLink(NamedTuple):
    """The link between a host and the internet. A packet crosses the links of its sender and of its receiver."""

    up_mbit: float
    down_mbit: float
    buffer_ms: int
    delay_ms: int
    jitter_ms: int


#: Round trips take 80 to 120 ms between servers, and 110 to 190 ms between a server and a worker.
SERVER_LINKS = [AccessLink(1000, 1000, 100, delay_ms, 5) for delay_ms in (15, 25, 35)]
WORKER_LINKS = [AccessLink(20, 100, 200, delay_ms, 10) for delay_ms in (40, 50, 60)]


@contextlib.contextmanager
def open_wide_area(servers: Sequence[str], workers: Sequence[str], scale: int) -> Iterator[Network]:
    links = dict([*zip(servers, itertools.cycle(SERVER_LINKS)), *zip(workers, itertools.cycle(WORKER_LINKS))])
    rules = {
        (sender, receiver): Rule(LOSS, up.delay_ms + down.delay_ms, up.jitter_ms + down.jitter_ms, keeps_order=True)
        for (sender, up), (receiver, down) in itertools.permutations(links.items(), 2)
    }
    with Network(list(links), seed=0, behind_nat=workers) as network, network.rules(rules):
        for name, link in links.items():
            network.limit_bandwidth(name, link.up_mbit / scale, link.down_mbit / scale, link.buffer_ms)
            # The nodes must choose BBR themselves. Reno reacts to loss like CUBIC, and every namespace may use it.
            network.set_ipv4_option(name, "tcp_congestion_control", "reno")
        yield network
