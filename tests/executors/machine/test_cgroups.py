from __future__ import annotations

import os
from pathlib import Path

import pytest

from executors.machine import cgroups, host
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.process import oom_kills
from ringrift_cluster.monitoring.prometheus import collect_machine_metrics

GIB = 1 << 30


@pytest.fixture
def groups(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Create an empty cgroup tree on a machine with 64 cores."""
    monkeypatch.setattr(cgroups, "MOUNT", tmp_path / "fs")
    monkeypatch.setattr(cgroups, "MEMBERSHIP", tmp_path / "membership")
    monkeypatch.setattr(oom_kills, "CGROUP_MOUNT", str(cgroups.MOUNT))
    monkeypatch.setattr(oom_kills, "CGROUP_MEMBERSHIP", str(cgroups.MEMBERSHIP))
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(64)), raising=False)
    return tmp_path


def have(groups: Path, membership: str, **texts: str) -> None:
    """Write files into the cgroup tree; the keyword `a__b` means the file `a/b`."""
    (groups / "membership").write_text(membership)
    for name, text in texts.items():
        path = groups / "fs" / name.replace("__", "/").replace("_dot_", ".")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text + "\n")


def seen() -> tuple[int, int]:
    return cgroups.count_usable_cores(), cgroups.compute_usable_memory_bytes(256 * GIB) // GIB


def test_a_machine_without_limits_is_usable_whole(groups: Path) -> None:
    assert seen() == (64, 256)
    have(groups, "0::/user", user__cpu_dot_max="max 100000", user__memory_dot_max="max")
    assert seen() == (64, 256)


def test_a_container_has_the_cores_and_the_memory_of_its_group(groups: Path) -> None:
    have(groups, "0::/", cpu_dot_max="250000 100000", memory_dot_max=str(8 * GIB))
    assert seen() == (2, 8)


def test_less_than_a_core_is_one_slot(groups: Path) -> None:
    have(groups, "0::/", cpu_dot_max="50000 100000")
    assert seen() == (1, 256)


def test_tightest_limit_of_the_ancestor_cgroups_applies(groups: Path) -> None:
    have(
        groups,
        "0::/pod/box",
        pod__cpu_dot_max="400000 100000",
        pod__memory_dot_max=str(4 * GIB),
        pod__box__cpu_dot_max="max 100000",
        pod__box__memory_dot_max=str(8 * GIB),
    )
    assert seen() == (4, 4)


def test_cgroup_with_a_host_path_is_read_at_the_root(groups: Path) -> None:
    have(groups, "0::/docker/3f2a", cpu_dot_max="200000 100000")
    assert seen() == (2, 256)


def test_groups_of_version_1_count_as_well(groups: Path) -> None:
    folder = groups / "fs" / "cpu,cpuacct"
    folder.mkdir(parents=True)
    (folder / "cpu.cfs_quota_us").write_text("300000")
    (folder / "cpu.cfs_period_us").write_text("100000")
    have(groups, "4:memory:/box\n3:cpu,cpuacct:/box", memory__box__memory_dot_limit_in_bytes=str(6 * GIB))
    assert seen() == (3, 6)
    have(groups, "4:memory:/\n3:cpu,cpuacct:/", memory__memory_dot_limit_in_bytes="9223372036854771712")
    (folder / "cpu.cfs_quota_us").write_text("-1")
    assert cgroups.count_usable_cores() == 64


def test_the_facts_of_a_node_are_those_of_its_container(groups: Path) -> None:
    have(groups, "0::/", cpu_dot_max="200000 100000", memory_dot_max=str(GIB // 8))
    facts = host.read_host_facts(groups)
    assert (facts.cpu_cores, facts.ram_bytes) == (2, GIB // 8)


def test_throttling_limit_counts_if_it_is_lower(groups: Path) -> None:
    have(groups, "0::/unit", unit__memory_dot_max=str(8 * GIB), unit__memory_dot_high=str(6 * GIB))
    assert seen() == (64, 6)
    have(groups, "0::/unit", unit__memory_dot_high="max")
    assert seen() == (64, 8)


def test_limits_of_a_namespace_do_not_apply_to_a_process_outside_it(groups: Path) -> None:
    have(groups, "0::/../other", cpu_dot_max="200000 100000", memory_dot_max=str(GIB))
    assert seen() == (64, 256)


def test_hybrid_mount_has_its_limits_in_version_1(groups: Path) -> None:
    have(groups, "4:memory:/box\n0::/box", memory__box__memory_dot_limit_in_bytes=str(6 * GIB))
    (groups / "fs/unified/box").mkdir(parents=True)
    assert seen() == (64, 6)


@pytest.mark.parametrize(
    ("unit_gib", "slice_gib", "machine_free_gib", "free_gib"),
    [(5, 5, 200, 5), (5, 15, 200, 1), (5, 5, 2, 2), (11, 11, 200, 0)],
    ids=["unit", "fuller-ancestor", "full-machine", "above-throttling-limit"],
)
def test_free_memory_is_the_least_that_any_limit_leaves(
    groups: Path, unit_gib: int, slice_gib: int, machine_free_gib: int, free_gib: int
) -> None:
    have(
        groups,
        "0::/slice/unit",
        slice__memory_dot_max=str(16 * GIB),
        slice__memory_dot_current=str(slice_gib * GIB),
        slice__unit__memory_dot_high=str(8 * GIB),
        slice__unit__memory_dot_current=str(unit_gib * GIB),
        slice__unit__memory_dot_stat=f"inactive_file {GIB}\nslab_reclaimable {GIB}\nshmem {GIB}",
    )
    assert cgroups.compute_free_memory_bytes(256 * GIB, machine_free_gib * GIB) == free_gib * GIB


def test_the_load_and_the_metrics_refer_to_the_limit(groups: Path) -> None:
    have(groups, "0::/", memory_dot_max="9000", memory_dot_current="5000")
    families = collect_machine_metrics(host.DiskSpace(1, 2), FreeSpaceThreshold(0, 0))
    metrics = {family.name: family.samples[0].value for family in families}
    assert metrics["ringrift_machine_memory_bytes"] == host.read_host_facts(groups).ram_bytes == 9000
    assert metrics["ringrift_machine_memory_available_bytes"] == host.LoadMeter().measure_load().ram_free_bytes == 4000
