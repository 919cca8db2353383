"""Runs one scenario, from creating the namespaces to checking the history."""

from __future__ import annotations

import asyncio
import itertools
import json
import random
import shutil
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx

from tests.support.waiting import wait_until
from tests.system.nemesis import checks
from tests.system.nemesis.clients import Clients, final_reads
from tests.system.nemesis.cluster import LEASE_S, NemesisCluster
from tests.system.nemesis.credentials import Credentials
from tests.system.nemesis.faults import Fault, FaultContext
from tests.system.nemesis.network import Network
from tests.system.nemesis.report import Result, summed_up
from tests.system.nemesis.scenarios import Scenario

#: Fault-free period before the first fault and after the last fault.
QUIET_S = 3.0
READY_S = 120.0


def run(
    scenario: Scenario, seconds: float, seed: int, rate: float, folder: Path, *, keep: bool = False, locked: bool = True
) -> Result:
    """Run a scenario. Its history and logs are kept in `folder` on failure or on request."""
    if why := scenario.missing():
        return Result(scenario.name, seed, skipped=why)
    folder.mkdir(parents=True)
    names = NemesisCluster.names(scenario.voters, 4)
    with Network(names, seed) as network:
        cluster = NemesisCluster(
            folder,
            voters=scenario.voters,
            network=network,
            hosts=scenario.hosts,
            credentials=Credentials(folder) if locked else None,
        )
        try:
            cluster.start()
            cluster.apply_test_settings()
            result = asyncio.run(_load(scenario, cluster, network, seconds, seed, rate))
        except AssertionError as error:
            # The cluster failed to start or to recover.
            result = Result(scenario.name, seed, violations=[str(error)])
        finally:
            cluster.stop()
    if keep or result.violations:
        result.kept = str(folder)
        (folder / "violations.txt").write_text("\n\n".join(result.violations) + "\n")
    else:
        shutil.rmtree(folder)
    return result


async def _load(
    scenario: Scenario, cluster: NemesisCluster, network: Network, seconds: float, seed: int, rate: float
) -> Result:
    rng = random.Random(f"{scenario.name} {seed}")
    some = next(iter(cluster.nodes.values()))
    way_in: dict[str, Any] = {"headers": some.headers, "verify": some.trust or False, "trust_env": False}
    clients = Clients({n.name: n.url for n in cluster.nodes.values()}, rng.randrange(1 << 30), rate, way_in)
    try:
        async with httpx.AsyncClient(**way_in) as http, asyncio.TaskGroup() as group:
            context = FaultContext(cluster, network, rng, http)
            group.create_task(clients.run())
            began_at = time.monotonic()
            await asyncio.sleep(QUIET_S)
            until = time.monotonic() + seconds
            turns = itertools.cycle(rng.sample(scenario.faults, len(scenario.faults)))
            lanes = scenario.lanes if scenario.faults else 0
            await asyncio.gather(*(_lane(turns, context, scenario.rest_s, until) for _ in range(lanes)))
            await asyncio.sleep(max(until - time.monotonic(), 0.0) + QUIET_S)
            ended_at = time.monotonic()
            clients.stop()
    finally:
        await clients.close()
    history = clients.history
    result = summed_up(scenario.name, seed, history, context.marks, began_at, ended_at)
    result.violations += context.broken + clients.endpoints.strange
    tables: dict[str, dict[str, Any]] = {}
    try:
        tables = await asyncio.to_thread(_settled, cluster)
    except AssertionError as error:
        result.violations.append(f"after the faults: {error}")
    else:
        (cluster.folder / "state.json").write_text(json.dumps(tables))
        final_reads(history, tables, time.monotonic())
    history.write(cluster.folder / "history.jsonl")
    story = [f"{m.began_at:.3f}..{m.ended_at:.3f} {m.fault}: {m.detail}\n" for m in context.marks]
    (cluster.folder / "faults.txt").write_text("".join(story))
    if tables:
        result.violations += checks.all_of(history, tables, LEASE_S)
    return result


async def _lane(turns: Iterator[Fault], context: FaultContext, rest_s: float, until: float) -> None:
    """Inject faults sequentially until the deadline."""
    for fault in turns:
        await fault(context)
        await context.pause(0.5 * rest_s, 1.5 * rest_s)
        if time.monotonic() >= until:
            return


def _settled(cluster: NemesisCluster) -> dict[str, dict[str, Any]]:
    """Wait until all nodes are running, ready and report the same digest, and return the state tables."""
    for node in cluster.nodes.values():
        cluster.signal(node, signal.SIGCONT)
        wait_until(lambda node=node: node.alive, f"{node.name} to run (it ended: see its log)", 5.0)
        wait_until(lambda node=node: node.get("/status")["ready"], f"{node.name} to be ready", READY_S)
    cluster.wait_for_same_digest(READY_S)
    dumped = cluster.leader().get("/state/dump")["tables"]
    return {name: dict(rows) for name, rows in dumped.items()}
