"""Measures the time without a successful write after the leader is killed or stops responding, here and in etcd.

    python -m tests.bench failover

After the signal, a write is sent to the surviving nodes every 20 ms on a new connection, without waiting for earlier
writes. The result is the time until the first success. Both systems use their default timeouts.
"""

from __future__ import annotations

import asyncio
import signal
import statistics
from collections.abc import Callable

import msgspec

from tests.bench import etcd
from tests.bench.cluster import item, voters
from tests.bench.results import Results
from tests.bench.wire import first_success, post
from tests.support.node_processes import TestCluster
from tests.support.waiting import wait_until

KILLS = 20
SILENCES = 5


def add_request() -> bytes:
    return post("/work/add", msgspec.json.encode(item()))


def _told(results: Results, name: str, times: list[float]) -> None:
    results.record(f"{name}.median_s", statistics.median(times))
    results.record(f"{name}.worst_s", max(times))
    shown = " ".join(f"{t:.2f}" for t in sorted(times))
    print(f"{name}: median {statistics.median(times):.2f} s, all {shown}", flush=True)


def _ours(cluster: TestCluster, number: signal.Signals) -> float:
    """Run one trial: signal the leader, wait for a successful write, and restore the cluster."""
    for node in cluster.list_running_nodes():
        wait_until(lambda node=node: node.get("/status")["ready"], f"{node.name} to be ready", 60.0)
    leader = cluster.leader()
    wait_until(lambda: len(leader.get("/raft/state")["voters_heard"]) == 3, "all voters to be heard")
    ports = [n.port for n in cluster.list_running_nodes() if n is not leader]
    assert leader.process is not None
    leader.process.send_signal(number)
    took = asyncio.run(first_success(ports, add_request))
    if number is signal.SIGKILL:
        leader.process.wait()
        leader.start()
    else:
        leader.process.send_signal(signal.SIGCONT)
    return took


def _etcds(servers: etcd.EtcdCluster, number: signal.Signals) -> float:
    name = servers.leader()
    leader = servers.processes[name]
    ports = [port for n, port in servers.ports.items() if n != name]
    leader.send_signal(number)
    took = asyncio.run(first_success(ports, etcd.put_request))
    if number is signal.SIGKILL:
        leader.wait()
        servers.start(name)
    else:
        leader.send_signal(signal.SIGCONT)
    return took


def _trials(results: Results, system: str, kills: int, silences: int, trial: Callable[[signal.Signals], float]) -> None:
    _told(results, f"{system}.kill", [trial(signal.SIGKILL) for _ in range(kills)])
    _told(results, f"{system}.silent", [trial(signal.SIGSTOP) for _ in range(silences)])


def run(results: Results, kills: int = KILLS, silences: int = SILENCES) -> None:
    etcd.with_servers(results, lambda s: _trials(results, "etcd", kills, silences, lambda n: _etcds(s, n)))
    with voters() as cluster:
        _trials(results, "failover", kills, silences, lambda n: _ours(cluster, n))
