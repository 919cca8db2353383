"""Data-parallel training on several GPUs or nodes, with `torchrun`. `_training_step` divides each batch."""

from __future__ import annotations

import json
import os
import signal
import sys
import tempfile
from collections.abc import Mapping, Sequence
from datetime import timedelta
from pathlib import Path
from typing import Any

import torch
import torch.distributed as dist
from torch import nn

from executors.workloads import devices
from executors.workloads.contract import EXIT_FAILED, EXIT_OK, EXIT_STOPPED, Job

#: How long a process waits for the others before it fails. This detects a frozen process on a healthy node.
COLLECTIVE_TIMEOUT = timedelta(minutes=10)

#: Names the file through which the processes of one node find each other.
_STORE_FILE_VARIABLE = "RINGRIFT_STORE_FILE"


def _is_under_torchrun() -> bool:
    # RANK and WORLD_SIZE are no evidence, because a job may inherit them from the environment of its node.
    return "TORCHELASTIC_RUN_ID" in os.environ


def launch(module: str, arguments: Sequence[str]) -> int | None:
    """Run a module under torchrun if the job has several GPUs or nodes, and return the exit code. Else return None."""
    spec_path = os.environ.get("RINGRIFT_SPEC")
    spec = json.loads(Path(spec_path).read_bytes()) if spec_path and not _is_under_torchrun() else {}
    if spec.get("nodes", 1) * spec.get("nproc", 1) == 1:
        return None
    options = {"nnodes": spec["nodes"], "nproc-per-node": spec["nproc"]}
    if spec["nodes"] > 1:
        options |= {"node-rank": spec["rank"], "master-addr": spec["master_addr"], "master-port": spec["master_port"]}
        return _run_torchrun(options, module, arguments)
    # Unlike a port, even on loopback, files in a private directory are closed to the other users of the machine.
    with tempfile.TemporaryDirectory(prefix="ringrift-rendezvous-") as directory:
        os.environ[_STORE_FILE_VARIABLE] = f"{directory}/workers"
        os.environ["TORCH_DISABLE_SHARE_RDZV_TCP_STORE"] = "1"
        options |= {"rdzv-backend": "c10d", "rdzv-conf": "store_type=file", "rdzv-endpoint": f"{directory}/launcher"}
        return _run_torchrun(options | {"local-addr": "127.0.0.1"}, module, arguments)


def _run_torchrun(options: Mapping[str, object], module: str, arguments: Sequence[str]) -> int:
    from torch.distributed import run
    from torch.distributed.elastic.multiprocessing.api import SignalException
    from torch.distributed.elastic.multiprocessing.errors import ChildFailedError

    try:
        run.main([*(f"--{name}={value}" for name, value in options.items()), "--module", module, *arguments])
    except SignalException:
        return EXIT_STOPPED
    except ChildFailedError as error:
        # torchrun's report would hide the end of the worker's output, from which the agent classifies the failure.
        # A killed process makes the others fail at once, so it comes first among the failures of one second.
        rank, failure = min(
            error.failures.items(), key=lambda entry: (entry[1].timestamp, entry[1].exitcode != -signal.SIGKILL)
        )
        print(f"The training process with rank {rank} exited with code {failure.exitcode}.", file=sys.stderr)
        exit_code: int = failure.exitcode
        if exit_code < 0:
            return 128 - exit_code  # A signal terminated the process.
        return exit_code or EXIT_FAILED
    return EXIT_OK


class SingleProcess:
    """The operations that training needs from a process group, for a process that trains alone."""

    #: Whether this process writes the progress, the checkpoints and the result.
    is_primary = True

    def open_job(self, job_dir: Path | None) -> Job:
        return Job.open(job_dir)

    def copy_primary_weights(self, network: nn.Module) -> None:
        """Give every process the primary's weights, after a change that was not an optimizer step."""

    def should_stop(self, requested: bool) -> bool:
        """Return whether any process was asked to stop, so that all stop at the same step."""
        return requested

    def leave(self) -> None:
        """End the communication with the other processes."""


class _NonPrimaryProcessJob(Job):
    """The job of a process other than the primary, which may share its directory. It only reads the checkpoint."""

    def progress(self, *args: Any, **options: Any) -> None:
        pass


class ProcessGroup(SingleProcess):
    """One of the processes that torchrun started."""

    def __init__(self, requested_device: str) -> None:
        if requested_device != "cpu" and torch.cuda.is_available():
            torch.cuda.set_device(int(os.environ["LOCAL_RANK"]))
        # An unusable GPU must fail here. Joining with Gloo while the others use NCCL would block until the timeout.
        self._device = torch.device(devices.select(requested_device).kind)
        rank, size = int(os.environ["RANK"]), int(os.environ["WORLD_SIZE"])
        store_file = os.environ.get(_STORE_FILE_VARIABLE)
        dist.init_process_group(
            "nccl" if self._device.type == "cuda" else "gloo",
            store=dist.FileStore(store_file, size) if store_file else None,  # type: ignore[attr-defined]
            rank=rank,
            world_size=size,
            timeout=COLLECTIVE_TIMEOUT,
        )
        self.is_primary = rank == 0

    def open_job(self, job_dir: Path | None) -> Job:
        if self.is_primary:
            return Job.open(job_dir)
        return _NonPrimaryProcessJob(job_dir or Path(os.environ.get("RINGRIFT_JOB_DIR", ".")))

    def copy_primary_weights(self, network: nn.Module) -> None:
        for tensor in network.state_dict().values():
            dist.broadcast(tensor, src=0)

    def should_stop(self, requested: bool) -> bool:
        requests = torch.tensor([int(requested)], device=self._device)
        dist.all_reduce(requests)
        return bool(requests)

    def leave(self) -> None:
        # No process may close its connections while another is still receiving its last message.
        dist.barrier()
        dist.destroy_process_group()


def join(requested_device: str) -> SingleProcess:
    """Connect to the other processes if torchrun started several. Call this before the first use of a GPU."""
    is_distributed = _is_under_torchrun() and int(os.environ["WORLD_SIZE"]) > 1
    return ProcessGroup(requested_device) if is_distributed else SingleProcess()
