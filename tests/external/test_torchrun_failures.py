"""A trainer's failure has the same diagnosis under the real torchrun and the real DataLoader as on its own."""

from __future__ import annotations

import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.executors.results.launched_jobs import TRAINER, diagnose, run_under_shim

pytestmark = pytest.mark.long("test-gpu")

TORCHRUN = str(Path(sys.executable).with_name("torchrun"))
LOOPBACK = ("--nnodes", "1", "--rdzv-backend", "c10d", "--rdzv-endpoint", "127.0.0.1:0", "--local-addr", "127.0.0.1")
ONE_WORKER = (TORCHRUN, *LOOPBACK, TRAINER)
TWO_WORKERS = (sys.executable, "-m", "torch.distributed.run", *LOOPBACK, "--nproc-per-node", "2", TRAINER)
FAILURES = ["oom-kill", "SIGKILL", "SIGTERM", "SIGSEGV", "SIGABRT", "error-beside-oom-kill", "cuda-oom", "exit-3"]
WRAPPER = "import subprocess, sys; subprocess.run(sys.argv[1:], check=True)"


@pytest.fixture(autouse=True)
def _use_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GLOO_SOCKET_IFNAME", "lo")


def assert_same_diagnosis(tmp_path: Path, failure: str, *argv: str) -> None:
    expected = diagnose(run_under_shim(tmp_path, sys.executable, TRAINER, failure))
    assert diagnose(run_under_shim(tmp_path, *argv)) == expected


@pytest.mark.parametrize("failure", FAILURES)
def test_one_worker(tmp_path: Path, failure: str) -> None:
    assert_same_diagnosis(tmp_path, failure, *ONE_WORKER, failure)


@pytest.mark.parametrize("options", [(), ("--connect",), ("--connect", "--record")], ids="".join)
@pytest.mark.parametrize("failure", ["oom-kill", "SIGTERM", "error-beside-oom-kill", "cuda-ecc"])
def test_two_workers(tmp_path: Path, failure: str, options: tuple[str, ...]) -> None:
    assert_same_diagnosis(tmp_path, failure, *TWO_WORKERS, failure, *options)


@pytest.mark.parametrize("script", ["{} 2>&1 | tee log", "{}; echo training failed >&2; exit 2"])
@pytest.mark.parametrize("failure", ["oom-kill", "cuda-oom"])
def test_script_around_torchrun(tmp_path: Path, failure: str, script: str) -> None:
    assert_same_diagnosis(tmp_path, failure, "bash", "-c", script.format(shlex.join((*ONE_WORKER, failure))))


@pytest.mark.parametrize("failure", ["oom-kill", "error"])
def test_python_wrapper_around_torchrun(tmp_path: Path, failure: str) -> None:
    assert_same_diagnosis(tmp_path, failure, sys.executable, "-c", WRAPPER, *ONE_WORKER, failure)


@pytest.mark.parametrize("launcher", [(sys.executable, TRAINER), ONE_WORKER], ids=["python", "torchrun"])
def test_killed_data_loader_worker(tmp_path: Path, launcher: tuple[str, ...]) -> None:
    assert_same_diagnosis(tmp_path, "oom-kill", *launcher, "oom-kill", "--loader")


@pytest.mark.parametrize("launcher", [(sys.executable,), (TORCHRUN, *LOOPBACK)], ids=["python", "torchrun"])
def test_batch_that_exceeds_dev_shm(tmp_path: Path, launcher: tuple[str, ...]) -> None:
    if not shutil.which("unshare") or subprocess.run(["unshare", "-rm", "true"], check=False).returncode:
        pytest.skip("this machine does not allow private mount namespaces")
    program = tmp_path / "load.py"
    program.write_text("import torch\nlist(torch.utils.data.DataLoader([torch.ones(2**20)], num_workers=1))\n")
    script = f"mount -t tmpfs -o size=1m tmpfs /dev/shm && exec {shlex.join((*launcher, str(program)))}"
    assert diagnose(run_under_shim(tmp_path, "unshare", "-rm", "sh", "-c", script)).error_class == "shared_memory"
