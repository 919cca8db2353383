"""A random history of one node: crashes, kills, stops, lost responses and an unreachable cluster."""

from __future__ import annotations

import asyncio
import os
import random
import signal
from contextlib import suppress
from pathlib import Path

import pytest

from statemachine.commands.jobs import StopJob
from statemachine.commands.work import AddWork, CancelWork, PlaceWork
from statemachine.schema.jobs import LIVE_JOB, Actual
from statemachine.schema.work import OPEN_WORK, WorkStatus
from statemachine.settings import Timing
from statemachine.settings.templates import Restart
from tests.executors.agents import AgentNode, build_python_template, list_job_pids, run_async_test
from tests.support.memory_cluster import MemoryCluster
from tests.support.waiting import wait_until_async

TIMING = Timing(
    heartbeat_ms=100,
    suspect_after_ms=60_000,
    dead_after_ms=120_000,
    lease_ms={"default": 60_000},
    grace_ms=2_000,
    backoff_ms=1,
    backoff_cap_ms=2,
)

MOODY = """
import json, os, random, signal, sys, time
mood = random.Random(os.environ["RINGRIFT_JOB_ID"])
games = 0
def finish(**more):
    open("new", "w").write(json.dumps({"counts": {"games": games}} | more))
    os.rename("new", "result.json")
def stop(*_):
    if not games or mood.random() < 0.5:
        sys.exit(143)
    finish(stopped=True)
    sys.exit(0)
signal.signal(signal.SIGTERM, stop)
for games in range(1, mood.randrange(2, 10)):
    time.sleep(0.05)
if mood.random() < 0.15:
    sys.exit(1)
finish()
"""


def place_what_waits(cluster: MemoryCluster) -> None:
    cluster.advance_clock(0.03)
    for work in list(cluster.state.work.values()):
        live = sum(job.actual in LIVE_JOB for job in cluster.state.jobs.values())
        if work.status is WorkStatus.PENDING and work.ready_at_ms <= cluster.state.now_ms and live < 8:
            cluster.apply(PlaceWork(work.work, "n1", cluster.state.peers["n1"].incarnation))


async def trouble(one: AgentNode, dice: random.Random) -> None:
    cluster, roll = one.cluster, dice.random()
    running = [job for job in cluster.state.jobs.values() if job.actual is Actual.RUNNING]
    if roll < 0.04:
        await one.crash()
        await one.restart_agent()
    elif roll < 0.10 and running:
        job = dice.choice(running)
        cluster.apply(StopJob(job.job, job.fence, "a test"))
    elif roll < 0.18:
        victims = list_job_pids(one.data_dir)
        with suppress(ProcessLookupError):
            if victims:
                os.kill(dice.choice(victims), signal.SIGKILL)
    elif roll < 0.21:
        cluster.responses_to_lose = 1
    elif roll < 0.23:
        cluster.apply(CancelWork(f"w{dice.randrange(len(cluster.state.work))}", "a test"))
    elif roll < 0.25:
        # An agent that has just started sends no heartbeats: it asks to join.
        refused, cluster.is_disconnected = cluster.refused_heartbeats + cluster.refused_proposals, True
        await cluster.advance_until(lambda: cluster.refused_heartbeats + cluster.refused_proposals > refused)
        cluster.is_disconnected = False


@pytest.mark.parametrize(("items", "max_rolls"), [(6, 60), pytest.param(20, 250, marks=pytest.mark.long("test-chaos"))])
@pytest.mark.system
def test_whatever_happens_every_item_ends_once_and_no_process_is_left(
    tmp_path: Path, items: int, max_rolls: int
) -> None:
    """Faults stop after `max_rolls`, so that the remaining items end however slow the machine is."""

    async def go() -> None:
        dice = random.Random(20)
        cluster = MemoryCluster()
        cluster.change_setting("timing", TIMING)
        cluster.change_setting("template/t", build_python_template(MOODY))
        again = Restart(attempts=2, on=("infrastructure", "user"), delay_ms=50, cap_ms=100)
        cluster.change_setting("template/again", build_python_template(MOODY, restart=again))
        one = AgentNode(cluster, tmp_path)
        await one.wait_until_joined()
        for number in range(items):
            template = "again" if number % 2 else "t"
            cluster.apply_commands(AddWork(f"w{number}", "selfplay", template=template, max_attempts=50))
        rolls = 0
        while any(work.status in OPEN_WORK for work in cluster.state.work.values()):
            place_what_waits(cluster)
            if rolls < max_rolls:
                await trouble(one, dice)
                rolls += 1
            with suppress(TimeoutError):
                async with asyncio.timeout(0.03):
                    await cluster.wait_for(cluster.machine.index + 1, 1.0)
        await one.wait_until_joined()  # by then it has adopted what the last crash left
        await cluster.advance_until(lambda: not one.agent.runners)
        counted = sum(w.counts.get("games", 0) for w in cluster.state.work.values() if w.status is WorkStatus.COMPLETED)
        assert cluster.state.totals[""].games == counted
        assert not one.agent.resources.state_db.list_job_records()
        assert all(job.times_restarted <= 2 for job in cluster.state.jobs.values())
        await wait_until_async(lambda: not list_job_pids(tmp_path))
        await one.agent.stop()
        await one.task

    try:
        run_async_test(go, 120)
    finally:
        for pid in list_job_pids(tmp_path):
            os.kill(pid, signal.SIGKILL)
