from __future__ import annotations

import asyncio
import json
import threading
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from executors.agent import reconcile
from executors.agent.agent import CANCELLED_CLOSE_S
from executors.agent.artifacts.inventory import ArtifactInventory
from executors.agent.artifacts.replication import ArtifactReplicator
from executors.agent.heartbeat_sender import AgentRefused
from executors.agent.options import AgentOptions
from executors.agent.runner.job_runner import JobRunner
from executors.agent.runner.job_runners import JobRunnerRegistry
from executors.agent.runner.steps import results
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.process import shim_files
from statemachine.commands.jobs import ReleaseJob
from statemachine.commands.peers import JoinPeer
from statemachine.commands.work import PlaceWork
from statemachine.replica import NoLeader, ReadResult
from statemachine.schema.jobs import Actual
from statemachine.schema.work import WorkStatus
from statemachine.settings import Artifacts, Timing
from statemachine.settings.templates import OutputRule
from statemachine.state import State
from statemachine.types import Needs
from tests.executors.agents import GAMES, OPTIONS, UNTIL_GO, WAIT, build_python_template, run_agent_node
from tests.executors.machine.gpu.test_nvml import FilledByProgram
from tests.support.memory_cluster import PATIENT, QUICK, MemoryCluster
from tests.support.waiting import wait_until_async


async def test_losing_the_cluster_ends_no_job_before_its_lease(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = await one.start_program(UNTIL_GO + GAMES)
        await wait_until_async(lambda: one.agent.status().running == 1)
        one.cluster.is_disconnected = True
        (one.folder(job.job) / "go").touch()
        await wait_until_async(lambda: (one.folder(job.job) / "exit.json").exists())
        one.cluster.is_disconnected = False
        await wait_until_async(lambda: one.cluster.work("w").status is WorkStatus.COMPLETED)


@pytest.mark.system
@pytest.mark.parametrize(("work_type", "lease_s", "outage_s"), [("task", 300, 220), ("training", 900, 820)])
async def test_the_longest_disconnection_that_a_unique_item_survives_by_default(
    tmp_path: Path, work_type: str, lease_s: int, outage_s: int
) -> None:
    async with run_agent_node(tmp_path, Timing()) as node:
        cluster = node.cluster
        program = UNTIL_GO + 'open("out/model.pt", "w").write("weights")'
        template = build_python_template(program, outputs=(OutputRule("*.pt", "model"),))
        job = node.assign_job(template, work_type=work_type, unique="w")
        await node.wait_for_output(job.job, "up")
        job_dir = node.folder(job.job)
        # In the worst case, the disconnection begins just before the next heartbeat.
        cluster.is_disconnected = True
        cluster.advance_clock(Timing().heartbeat_ms / 1000 + outage_s)
        await wait_until_async(lambda: cluster.refused_heartbeats)

        # A shim reads the real clock, so the test compares the times at which the shim will send its signals.
        order = json.loads((job_dir / "order.json").read_text())
        lease_end_s = shim_files.read_lease(str(job_dir), 0.0)
        sigkill_s = lease_end_s - order["margin_s"]
        sigterm_s = sigkill_s - order["grace_s"]
        assert sigterm_s == pytest.approx(cluster.clock.boot_s(), abs=0.01)
        assert sigkill_s == pytest.approx(node.agent.runtime.last_heartbeat_s + lease_s - 5, abs=0.01)

        cluster.is_disconnected = False
        await cluster.advance_until(lambda: shim_files.read_lease(str(job_dir), 0.0) > lease_end_s)
        (job_dir / "go").touch()
        await wait_until_async(lambda: cluster.work("w").status is WorkStatus.COMPLETED)
        assert [row.job for row in cluster.jobs_of("w")] == [job.job]


async def test_a_lease_is_counted_from_the_moment_the_acknowledged_beat_was_sent(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        job = one.assign_job(build_python_template(WAIT), unique="w")
        await one.wait_for_output(job.job, "up")
        folder = str(one.folder(job.job))
        first = shim_files.read_lease(folder, 0.0)
        await one.cluster.advance_until(lambda: shim_files.read_lease(folder, 0.0) > first)
        one.cluster.is_disconnected = True
        refused = one.cluster.refused_heartbeats
        await one.cluster.advance_until(lambda: one.cluster.refused_heartbeats > refused + 3)
        end = shim_files.read_lease(folder, 0.0)
        assert end == pytest.approx(one.agent.runtime.last_heartbeat_s + job.lease_ms / 1000, abs=0.002)
        assert end < one.cluster.clock.boot_s() + job.lease_ms / 1000


async def test_progress_reaches_the_cluster_while_the_program_runs(tmp_path: Path) -> None:
    code = """
import json, time
for n in range(1, 1000):
    print(json.dumps({"counts": {"games": n}, "total": {"games": 1000}}), file=open("progress.jsonl", "a"), flush=True)
    time.sleep(0.02)
"""

    async with run_agent_node(tmp_path) as one:
        job = one.assign_job(build_python_template(code))
        await one.cluster.advance_until(lambda: one.cluster.state.jobs[job.job].counts.get("games", 0) > 3)
        assert one.cluster.state.jobs[job.job].total == {"games": 1000}


async def test_full_disk_requeues_work_and_is_reported(tmp_path: Path) -> None:
    full = AgentOptions(cpu_slots=2, tick_s=0.1, upkeep_every_s=0.1, disk_floor=FreeSpaceThreshold(101.0, 2**60))

    async with run_agent_node(tmp_path, options=full) as one:
        refusal = one.cluster.state.peers["n1"].facts.not_ready
        assert refusal
        assert refusal in full.disk_floor.describe_disk_shortage(0, 1)


async def test_a_replaced_process_stops_and_says_so(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        row = one.cluster.state.peers["n1"]
        one.cluster.apply_commands(JoinPeer("n1", row.incarnation + 1, row.boot_id, "worker", row.address, row.facts))
        await one.cluster.advance_until(one.task.done)
        with pytest.raises(AgentRefused):
            await one.task


async def test_a_peer_that_was_forgotten_joins_again(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        await wait_until_async(lambda: one.agent.runtime.timing == QUICK)
        del one.cluster.state.tables["peers"]["n1"]
        await one.cluster.advance_until(lambda: "n1" in one.cluster.state.peers)


async def test_stale_view_changes_nothing(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        await one.start_program(WAIT)
        passes = 0

        async def past(query: Callable[[State], Any]) -> ReadResult[Any]:
            nonlocal passes
            passes += 1
            return ReadResult(query(MemoryCluster().state), 1)

        now, one.cluster.read = one.cluster.read, past  # type: ignore[method-assign, assignment]
        await wait_until_async(lambda: passes > 3)
        assert one.agent.status().running == 1
        one.cluster.read = now  # type: ignore[method-assign]


async def test_node_reports_not_ready_until_it_can_read_again(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path, PATIENT) as one:
        await wait_until_async(lambda: one.agent.runtime.timing == PATIENT)
        facts = lambda: one.cluster.state.peers["n1"].facts  # noqa: E731
        assert facts().not_ready == ""

        async def nothing(query: Callable[[State], Any]) -> ReadResult[Any]:
            raise NoLeader("the test has taken the view away")

        now, one.cluster.read = one.cluster.read, nothing
        one.cluster.advance_clock(reconcile.STALE_VIEW_S + 1)
        await wait_until_async(lambda: facts().not_ready == reconcile.STALE_VIEW)
        one.cluster.read = now
        await wait_until_async(lambda: facts().not_ready == "")
        one.cluster.override_status(read_only="unfit-marker")
        await wait_until_async(lambda: facts().not_ready == "unfit-marker")
        one.cluster.override_status(read_only=None)
        await wait_until_async(lambda: facts().not_ready == "")


async def test_a_returning_node_releases_no_new_job(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path, PATIENT) as one:

        def compute_capacity() -> reconcile.StartCapacity:
            view = reconcile.build_agent_cluster_view(one.cluster.state, "n1")
            facts = one.agent.heartbeat.facts
            return one.agent._start_limits.compute_start_capacity(facts, frozenset(), frozenset(), view)

        await wait_until_async(lambda: one.agent.runtime.timing == PATIENT)
        one.cluster.override_status(contact_age_ms=120_000)
        await wait_until_async(lambda: one.agent.heartbeat.facts.not_ready)
        assert compute_capacity().pause_reason
        assert not compute_capacity().refusal_reason
        one.cluster.override_status(contact_age_ms=0)
        assert not compute_capacity().refusal_reason
        one.cluster.override_status(contact_age_ms=120_000, read_only="unfit-marker")
        assert compute_capacity().refusal_reason == "unfit-marker"


async def test_jobs_assigned_on_a_stale_view_are_requeued_after_a_delay(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path, PATIENT) as one:
        one.cluster.change_setting("template/t", build_python_template(WAIT))
        one.cluster.add_work("runs", "t")
        one.cluster.add_work("late", "t")
        job = one.cluster.place_work("runs", "n1")
        await one.wait_for_output(job.job, "up")

        async def past(query: Callable[[State], Any]) -> ReadResult[Any]:
            return ReadResult(query(one.cluster.state), 1)

        now, one.cluster.read = one.cluster.read, past
        granted = one.cluster.place_work("late", "n1")
        one.cluster.advance_clock(reconcile.STALE_VIEW_S + 1)
        given_back = ReleaseJob(granted.job, granted.fence, reconcile.STALE_VIEW)
        await wait_until_async(lambda: given_back in one.cluster.commands)
        assert one.agent.status().running == 1
        one.cluster.read = now

        def runs_both() -> bool:
            # A requeued item is placed again only after a short delay.
            if one.cluster.work("late").status is WorkStatus.PENDING:
                one.cluster.skip_backoff("late")
                one.cluster.apply(PlaceWork("late", "n1", one.cluster.state.peers["n1"].incarnation))
            return one.agent.status().running == 2

        await wait_until_async(runs_both)


@pytest.mark.system
async def test_a_gpu_is_not_used_again_before_its_memory_has_come_back(tmp_path: Path) -> None:
    marker = tmp_path / "started"
    gpus = FilledByProgram(marker, 70 << 30)
    async with run_agent_node(tmp_path, gpus=gpus) as one:
        one.cluster.change_setting("template/t", build_python_template(f"open({str(marker)!r}, 'w').close(){GAMES}"))
        for work in ("a", "b"):
            one.cluster.add_work(work, "t", needs=Needs(gpus=1))
        one.cluster.place_work("a", "n1", gpus=("GPU-0",))
        await wait_until_async(lambda: one.cluster.work("a").status is WorkStatus.COMPLETED)
        await wait_until_async(lambda: one.agent.gpu_monitor.unavailable_gpus)
        one.cluster.place_work("b", "n1", gpus=("GPU-0",))
        passes = one.agent.status().index
        await one.cluster.advance_until(lambda: one.agent.status().index > passes + 2)
        assert one.agent.status().started == 1
        assert one.agent.status().last_pass_at_ms > 0
        gpus.used = 100 << 20
        await wait_until_async(lambda: one.cluster.work("b").status is WorkStatus.COMPLETED)


async def test_leases_are_renewed_though_every_disk_thread_is_busy(tmp_path: Path) -> None:
    enough = threading.Event()
    async with run_agent_node(tmp_path) as one:
        job = one.assign_job(build_python_template(WAIT), unique="w")
        await one.wait_for_output(job.job, "up")
        busy = [asyncio.create_task(one.agent.resources.run_in_disk_pool(enough.wait)) for _ in range(16)]
        try:
            lease = one.folder(job.job) / "lease"
            beats, before = len(one.cluster.beats), float(lease.read_text())
            await one.cluster.advance_until(
                lambda: len(one.cluster.beats) > beats + 3 and float(lease.read_text()) > before
            )
        finally:
            enough.set()
        await asyncio.gather(*busy)


async def test_agent_error_in_one_job_is_reported_and_spares_other_jobs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    judge = results.determine_job_success_or_failure

    def fails(runner: JobRunner) -> Any:
        if runner.job.work == "bad":
            raise RuntimeError("defect-marker")
        return judge(runner)

    monkeypatch.setattr(results, "determine_job_success_or_failure", fails)

    async with run_agent_node(tmp_path) as one:
        one.cluster.change_setting("template/t", build_python_template(GAMES))
        for work in ("bad", "good"):
            one.cluster.add_work(work, "t")
        job = one.cluster.place_work("bad", "n1")
        one.cluster.place_work("good", "n1")
        await wait_until_async(lambda: one.cluster.work("good").status is WorkStatus.COMPLETED)
        await wait_until_async(lambda: one.cluster.state.jobs[job.job].actual is Actual.FAILED)
        row = one.cluster.state.jobs[job.job]
        assert (row.error_class, "defect-marker" in row.error) == ("infrastructure", True)


@pytest.mark.system
async def test_many_attempts_leak_no_tasks_entries_or_rows(tmp_path: Path) -> None:
    async with run_agent_node(tmp_path) as one:
        one.cluster.change_setting("template/t", build_python_template(GAMES))
        for number in range(12):
            one.cluster.add_work(f"w{number}", "t")
        before = 0
        for number in range(12):
            await wait_until_async(lambda: len(one.cluster.state.index.live_jobs_of("n1")) < 6)
            one.cluster.place_work(f"w{number}", "n1")
            if not number:
                # By this point, all of the agent's components have started.
                await wait_until_async(lambda: one.agent.status().completed == 1 and not one.agent.runners)
                before = len(asyncio.all_tasks())
        await wait_until_async(lambda: one.agent.status().completed == 12 and not one.agent.runners)
        left = {task.get_name() for task in asyncio.all_tasks() if "attempt" in task.get_name()}
        assert left == set()
        # The agent's own task count fluctuates; a leak would add one task per attempt.
        await wait_until_async(lambda: len(asyncio.all_tasks()) <= before + 6)
        assert one.agent.resources.state_db.list_job_records() == []


async def test_the_jobs_of_a_heartbeat_are_listed_where_they_are_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    list_runners = JobRunnerRegistry.runners_with_renewable_leases
    threads = []

    def record_thread(runners: JobRunnerRegistry) -> list[JobRunner]:
        threads.append(threading.current_thread())
        return list_runners(runners)

    monkeypatch.setattr(JobRunnerRegistry, "runners_with_renewable_leases", record_thread)
    async with run_agent_node(tmp_path) as one:
        await one.start_program(WAIT)
        beats = len(one.cluster.beats)
        await one.cluster.advance_until(lambda: len(one.cluster.beats) > beats + 1)
        assert set(threads) == {threading.current_thread()}


async def test_files_are_evacuated_after_a_first_try_without_a_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reconcile_files = ArtifactInventory.reconcile
    replicate_batch = ArtifactReplicator.replicate_next_batch
    planned, failures = [], []
    has_election_started = False

    async def fail_once(inventory: ArtifactInventory) -> None:
        if has_election_started and not failures:
            failures.append(NoLeader("an election is on"))
            raise failures[0]
        await reconcile_files(inventory)

    async def record_plan(replicator: ArtifactReplicator, rules: Artifacts, *, push_immediately: bool) -> None:
        if failures:  # A pass that started earlier plans as usual.
            planned.append(push_immediately)
        await replicate_batch(replicator, rules, push_immediately=push_immediately)

    monkeypatch.setattr(ArtifactInventory, "reconcile", fail_once)
    monkeypatch.setattr(ArtifactReplicator, "replicate_next_batch", record_plan)
    async with run_agent_node(tmp_path, options=replace(OPTIONS, storage_every_s=0.05)) as one:
        await wait_until_async(lambda: one.agent.storage.inventory.listed_at_ms)
        has_election_started = True
        await one.agent.storage.replicate_now_and_wait(600)
        assert failures
        assert planned[0]


async def test_a_cancelled_agent_ends_although_its_disk_hangs(tmp_path: Path) -> None:
    disk_answers = threading.Event()
    async with run_agent_node(tmp_path) as worker:
        hanging_call = worker.agent.resources.store.disk_pool.submit(disk_answers.wait)
        try:
            worker.task.cancel()
            await wait_until_async(lambda: worker.cluster.clock.has_timer(CANCELLED_CLOSE_S))
            worker.cluster.advance_clock(CANCELLED_CLOSE_S)
            await wait_until_async(worker.task.done)
            assert worker.task.cancelled()
            assert not hanging_call.done()
        finally:
            disk_answers.set()


async def test_a_node_that_was_frozen_during_a_pass_reads_its_assignments_again(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("executors.agent.agent.MAX_PAUSE_S", 0.02)
    async with run_agent_node(tmp_path) as node:
        pass_times_s: list[float] = []

        def freeze_during_first_pass(*arguments: Any) -> Any:
            pass_times_s.append(node.cluster.clock.boot_s())
            if len(pass_times_s) == 1:
                node.cluster.clock.advance(600)
            return reconcile.plan_job_actions(*arguments)

        monkeypatch.setattr("executors.agent.agent.plan_job_actions", freeze_during_first_pass)
        await wait_until_async(lambda: len(pass_times_s) > 1)
