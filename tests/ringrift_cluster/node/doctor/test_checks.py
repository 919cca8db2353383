"""Each check of `doctor` finds its fault and names a fix. GPUs, torch and mounts are simulated."""

from __future__ import annotations

import errno
import socket
import ssl
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import httpx
import msgspec
import psutil
import pytest

from executors.agent.probe_jobs import ProbeRunner
from executors.drivers.local import LocalDriver
from executors.machine import torch_builds
from executors.machine.disk_floor import FreeSpaceThreshold
from executors.machine.host import GIB, DiskSpace
from ringrift_cluster.node.doctor import disk, gpus, jobs
from ringrift_cluster.node.doctor.network import VoterAddress, check_clock, check_network
from ringrift_cluster.protocol.status import Health
from statemachine.conditions import Condition, Severity
from statemachine.types import Gpu, PeerFacts
from tests.support.fake_torch import build_fake_torch
from tests.support.node_processes import free_ports

pytestmark = pytest.mark.system

OK, SKIPPED, WARNING, FAILED = Severity
ONE_GPU_CHECK = 'import os; assert os.environ["CUDA_VISIBLE_DEVICES"] in ("GPU-0", "GPU-1")'


def statuses(checks: list[Condition]) -> list[Severity]:
    assert all(bool(check.remedy) == (check.severity in (WARNING, FAILED)) for check in checks)
    return [check.severity for check in checks]


@pytest.fixture
def probes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ProbeRunner]:
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    monkeypatch.setattr(torch_builds, "query_cuda_version_and_capabilities", lambda devices: ("", []))
    with ThreadPoolExecutor(2) as threads:
        yield ProbeRunner(LocalDriver(tmp_path, threads, threads), tmp_path)


def machine(driver: str, cuda: str, *devices: Gpu) -> PeerFacts:
    return PeerFacts(platform="linux-x86_64", gpus=devices or (Gpu("GPU-0"),), gpu_driver=driver, cuda=cuda)


@pytest.mark.parametrize(
    ("facts", "cuda", "capability", "failing", "error", "status", "fix"),
    [
        (machine("580.1", "13.0"), "13.0", (9, 0), "", "", OK, ""),
        (machine("580.1", "13.0"), None, (9, 0), "", "", FAILED, "+cu132"),
        (machine("570.1", "12.8"), "13.0", (9, 0), "init", "unknown error", FAILED, "+cu126"),
        (machine("570.1", ""), "13.0", (9, 0), "init", "the driver is too old", FAILED, "+cu126"),
        (machine("470.1", "11.4"), "12.6", (8, 0), "init", "the driver is too old", FAILED, "525"),
        (machine("580.1", "13.0"), "13.0", (7, 0), "compute", "no kernel image is available", FAILED, "+cu126"),
        (machine("580.1", "13.0"), "13.0", (9, 0), "import", "libcudnn.so.9 is missing", FAILED, "+cu132"),
        (machine("580.1", "13.0"), "13.0", (9, 0), "init", "system not yet initialized", FAILED, gpus.DRIVER_FIX),
        (
            machine("580.1", "13.0"),
            "13.0",
            (9, 0),
            "compute",
            "CUDNN_STATUS_SUBLIBRARY_VERSION",
            FAILED,
            "+cu132",
        ),
        (machine("580.1", "13.0"), "13.0", (9, 0), "backward", "illegal memory access", FAILED, gpus.DRIVER_FIX),
        (machine("580.1", "13.0"), "13.0", (9, 0), "result", "", FAILED, gpus.DRIVER_FIX),
        (machine("580.1", "13.0"), "13.0", (9, 0), "crash", "", FAILED, gpus.DRIVER_FIX),
        (machine("580.1", "13.0"), "13.0", (9, 0), "compute", "CUDA out of memory", WARNING, ""),
    ],
)
async def test_torch_is_tested_against_the_driver_and_the_gpu(
    probes: ProbeRunner,
    facts: PeerFacts,
    cuda: str | None,
    capability: tuple[int, int],
    failing: str,
    error: str,
    status: Severity,
    fix: str,
) -> None:
    source = ONE_GPU_CHECK + build_fake_torch(cuda, capability, failing, error)
    (probes.data_dir / "torch.py").write_text(source)
    checks = await gpus.check_gpus(facts, probes)
    assert statuses(checks) == [status]
    assert fix in checks[0].remedy
    assert error in checks[0].cause


async def test_the_repair_uninstalls_the_cuda_packages_of_the_wrong_build(probes: ProbeRunner) -> None:
    source = build_fake_torch(cuda="13.0", capability=(9, 0), failing="import", error="libcudnn.so.9 is missing")
    (probes.data_dir / "torch.py").write_text(source)
    metadata = probes.data_dir / "torch-1.dist-info" / "METADATA"
    metadata.parent.mkdir()
    metadata.write_text("Name: torch\nRequires-Dist: nvidia-cudnn-cu13==9; os_name == 'posix'\nRequires-Dist: sympy\n")
    (check,) = await gpus.check_gpus(machine("570.1", "12.8"), probes)
    assert "uninstall --yes nvidia-cudnn-cu12 nvidia-cudnn-cu13 &&" in check.remedy


async def test_the_repair_installs_into_the_node_s_environment(probes: ProbeRunner) -> None:
    """The probe runs in a job's layer, which is deleted before the user reads the command."""
    (probes.data_dir / "torch.py").write_text(build_fake_torch(cuda=None))
    (check,) = await gpus.check_gpus(machine("580.1", "13.0"), probes)
    assert f"{sys.executable} -m pip install" in check.remedy
    assert str(probes.data_dir) not in check.sentence


async def test_a_missing_torch_is_one_warning_and_a_faulty_gpu_a_failure(probes: ProbeRunner) -> None:
    (probes.data_dir / "sitecustomize.py").write_text(
        "import sys; sys.path[:] = [p for p in sys.path if 'site-' not in p]"
    )
    facts = machine("580.1", "13.0", Gpu("GPU-0"), Gpu("GPU-1"), Gpu("GPU-2", fault="lost"))
    assert statuses(await gpus.check_gpus(facts, probes)) == [FAILED, WARNING]
    assert statuses(await gpus.check_gpus(facts, None)) == [FAILED, SKIPPED]
    assert statuses(await gpus.check_gpus(PeerFacts(), probes)) == [SKIPPED]


def test_a_deleted_or_incomplete_interpreter_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert statuses([jobs.check_interpreter(), jobs.check_interpreter(str(tmp_path / "python"))]) == [OK, FAILED]
    monkeypatch.setitem(sys.modules, "ctypes", None)
    assert statuses([jobs.check_interpreter()]) == [FAILED]


def test_free_space_is_compared_with_the_floor() -> None:
    checks = [
        disk.check_free_space(DiskSpace(free * GIB, 1000 * GIB), FreeSpaceThreshold(), "/data") for free in (21, 19)
    ]
    assert statuses(checks) == [OK, FAILED]


@pytest.mark.parametrize(
    ("kind", "options", "voter", "follower"),
    [
        ("xfs", "rw", OK, OK),
        ("nfs4", "rw", FAILED, WARNING),
        ("tmpfs", "rw", FAILED, WARNING),
        ("ext4", "rw,noexec", WARNING, WARNING),
    ],
)
def test_the_innermost_mount_is_judged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str, options: str, voter: Severity, follower: Severity
) -> None:
    mounts = [
        ("/", "nfs", "rw"),
        (str(tmp_path), "autofs", "rw"),
        (str(tmp_path), kind, options),
        (f"{tmp_path}x", "nfs", ""),
    ]
    partitions = [SimpleNamespace(mountpoint=place, fstype=fstype, opts=opts) for place, fstype, opts in mounts]
    monkeypatch.setattr(psutil, "disk_partitions", lambda all: partitions)
    (tmp_path / "doctor-notes").mkdir()
    assert statuses(disk.check_file_system(tmp_path, is_voter=True)) == [voter]
    assert statuses(disk.check_file_system(tmp_path, is_voter=False)) == [follower]
    assert [path.name for path in tmp_path.iterdir()] == ["doctor-notes"]


def test_a_file_system_without_links_or_a_file_in_the_way_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise OSError(errno.EPERM, "Operation not permitted")

    (tmp_path / "file").touch()
    assert FAILED in statuses(disk.check_file_system(tmp_path / "file", is_voter=False))
    monkeypatch.setattr(Path, "symlink_to", refuse)
    assert FAILED in statuses(disk.check_file_system(tmp_path, is_voter=False))


@pytest.mark.parametrize(
    ("offsets_s", "status"),
    [
        ([], SKIPPED),
        ([0.2], OK),
        ([0.1, 3600], OK),
        ([-3600, 0, 0.1], OK),
        ([-30, -31, 0], WARNING),
        ([3600, 3601], FAILED),
    ],
)
def test_the_clock_is_compared_with_most_voters(offsets_s: list[float], status: Severity) -> None:
    assert statuses([check_clock(offsets_s)]) == [status]


def voter_response(request: httpx.Request) -> httpx.Response:
    host = request.url.host
    rejected = ssl.SSLCertVerificationError()
    rejected.verify_message = "certificate is not yet valid"
    causes = {"unknown": socket.gaierror(), "down": ConnectionRefusedError(), "tls": rejected, "far": TimeoutError()}
    if host in causes:
        raise httpx.ConnectError("failed") from causes[host]
    if host == "web":
        return httpx.Response(200, text="<html>")
    timestamp = time.time() + (3600 if host == "early" else 0)
    health = Health("ok", host != "stuck", "a", "leader", "a", 1.0, {}, [], timestamp)
    return httpx.Response(200, content=msgspec.json.encode(health))


async def network(*voters: VoterAddress) -> list[Condition]:
    async with httpx.AsyncClient(transport=httpx.MockTransport(voter_response)) as http:
        return await check_network(http, voters)


async def test_each_kind_of_connection_failure_has_its_own_fix() -> None:
    hosts = ("unknown", "down", "tls", "far", "web", "stuck")
    checks = await network(*(VoterAddress("a", (f"http://{host}",)) for host in hosts))
    assert statuses(checks) == [SKIPPED, *[FAILED] * len(hosts)]
    assert len({check.remedy for check in checks[1:]}) == len(hosts)


async def test_a_voter_is_checked_by_name_clock_and_raft_port() -> None:
    assert statuses(await network(VoterAddress("a", ("http://down", "http://up")))) == [OK, OK]
    assert statuses(await network(VoterAddress("up", ("http://up:8770",)))) == [OK, OK]
    assert statuses(await network(VoterAddress("b", ("http://up",)))) == [SKIPPED, FAILED]
    assert statuses(await network(VoterAddress("a", ("http://early",)))) == [FAILED, OK]
    assert statuses(await network(VoterAddress("a", ("http://up",), f"127.0.0.1:{free_ports(1)[0]}"))) == [OK, FAILED]
