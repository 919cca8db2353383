"""The count of OOM kills, and the kills that bash hides in a pipeline."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.process import oom_kills


@pytest.fixture
def cgroup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(oom_kills, "CGROUP_MOUNT", str(tmp_path))
    monkeypatch.setattr(oom_kills, "CGROUP_MEMBERSHIP", str(tmp_path / "membership"))
    monkeypatch.setattr(oom_kills, "MACHINE_STATISTICS", str(tmp_path / "vmstat"))
    (tmp_path / "vmstat").write_text("pgfault 5\noom_kill 40\n")
    return tmp_path


@pytest.mark.parametrize(
    ("membership", "counter_file", "count"),
    [
        ("0::/node\n", "node/memory.events", 2),
        ("0::/\n", "memory.events", 2),
        ("9:name=systemd:/\n4:memory:/node\n0::/\n", "memory/node/memory.oom_control", 2),
        ("4:cpu,memory:/docker/1f\n", "memory/memory.oom_control", 2),
        ("0::/node\n", "other/memory.events", 40),
        ("", "memory.events", 40),
        ("0::/user.slice/without-controller\n", "user.slice/memory.events", 2),
        ("0::/system.slice/docker-1f.scope\n", "memory.events", 2),
        ("0::/../outside\n", "memory.events", 40),
        ("0::/node\n", "node/memory.events.local", 40),
    ],
)
def test_own_cgroup_is_preferred_to_the_machine(cgroup: Path, membership: str, counter_file: str, count: int) -> None:
    (cgroup / "membership").write_text(membership)
    (cgroup / counter_file).parent.mkdir(parents=True, exist_ok=True)
    (cgroup / counter_file).write_text("oom_kill_disable 0\noom 9\noom_kill 2\n")
    assert oom_kills.read_oom_kill_count() == count
