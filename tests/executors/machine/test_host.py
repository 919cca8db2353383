"""Host resources, boot ID and boot clock."""

from __future__ import annotations

import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from executors.machine import host
from executors.process import boot_clock


def test_the_facts_of_this_machine_are_plausible(tmp_path: Path) -> None:
    facts = host.read_host_facts(tmp_path)
    assert facts.cpu_cores >= 1
    assert facts.ram_bytes > 100 * 1024**2
    assert facts.disk_bytes > 0
    assert facts.hostname


def test_the_boot_id_is_the_same_for_every_process_of_a_boot() -> None:
    assert host.boot_id() == host.boot_id() != ""


def test_the_boot_clock_moves_forward() -> None:
    first = boot_clock.seconds_since_boot()
    assert host.HostClock().boot_s() >= first > 0


def test_reserved_cores_are_the_first_ones_and_jobs_always_keep_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: {5, 2, 3}, raising=False)
    assert [host.list_cpu_cores_for_jobs(reserve) for reserve in (0, 1, 2, 3, 9)] == [(), (3, 5), (5,), (5,), (5,)]


def test_cpu_use_is_measured_since_the_previous_call_of_any_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    readings = iter([host.CpuTime(100, 900), host.CpuTime(190, 910), host.CpuTime(200, 1_000)])
    monkeypatch.setattr(host, "read_cpu_time", lambda: next(readings))
    meter = host.LoadMeter()
    with ThreadPoolExecutor(1) as first, ThreadPoolExecutor(1) as second:
        loads = [pool.submit(meter.measure_load).result() for pool in (first, second)]
    assert [load.cpu_busy_percent for load in loads] == [90, 10]


def test_reserved_blocks_count_as_neither_used_nor_free() -> None:
    assert host.DiskSpace(free_bytes=70, total_bytes=264, used_bytes=35).used_percent == 34
