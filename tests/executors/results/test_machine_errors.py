"""Too little shared memory and an occupied GPU are told apart from disk faults and GPU faults."""

from __future__ import annotations

import pytest

from executors.results import output_errors
from executors.results.classification import classify_job_outcome
from executors.results.outcome import Failure
from executors.results.output_errors import may_be_gpu_fault
from tests.executors.results.test_outcome import PLAIN, code, work

NCCL_ERROR = "DistBackendError: NCCL error in: NCCLUtils.cpp:77, unhandled system error\nLast error:\n"
NCCL_SEGMENT = f"{NCCL_ERROR}Error while creating shared memory segment /dev/shm/nccl-a1B2c3 (size 9637888)"
NO_SPACE = "No space left on device"


def classify(output: str) -> Failure:
    failure = classify_job_outcome(code(1), None, work(), PLAIN, stderr=output)
    assert isinstance(failure, Failure)
    return failure


@pytest.mark.parametrize(
    "output",
    [
        f"RuntimeError: unable to allocate shared memory(shm) for file </torch_1_2_0>: {NO_SPACE} (28)",
        f"RuntimeError: unable to write to file </torch_1_2_0>: {NO_SPACE} (28)",
        "RuntimeError: unable to write to file </torch_1_2>",
        "RuntimeError: DataLoader worker (pid 7) is killed by signal: Bus error. ",
        "ERROR: Unexpected bus error encountered in worker.",
        f"OSError: [Errno 28] {NO_SPACE}: '/dev/shm/replay'",
        "NCCL WARN Error: failed to extend /dev/shm/nccl-a1B2c3 to 9637892 bytes",
        NCCL_SEGMENT,
        f"{NCCL_SEGMENT}, error: {NO_SPACE} (28)",
    ],
)
def test_exhausted_shared_memory(output: str) -> None:
    failure = classify(output)
    assert failure.error_class == "shared_memory"
    assert failure.error.endswith(output_errors.SHARED_MEMORY_ADVICE)


@pytest.mark.parametrize(
    ("output", "error_class"),
    [
        (f"OSError: [Errno 28] {NO_SPACE}: 'out/model.pt'", "infrastructure"),
        (f"{NCCL_SEGMENT}, error: Permission denied (13)", "cuda"),
        (f"Warning: /dev/shm: {NO_SPACE}; using /tmp\nMemoryError", "oom"),
        ("using shared memory at /dev/shm\nKeyError: 'hex9'", "user"),
    ],
)
def test_other_errors_are_not_blamed_on_shared_memory(output: str, error_class: str) -> None:
    assert classify(output).error_class == error_class


@pytest.mark.parametrize(
    "output",
    [
        "torch.AcceleratorError: CUDA error: CUDA-capable device(s) is/are busy or unavailable",
        "RuntimeError: CUDA error: all CUDA-capable devices are busy or unavailable",
        "Cannot use the GPU: CUDA error: CUDA-capable device(s) is/are busy or unavailable",
        "cudaErrorDevicesUnavailable",
        "CUDA_ERROR_DEVICE_UNAVAILABLE",
    ],
)
def test_occupied_gpu_is_free_at_first_and_never_a_gpu_fault(output: str) -> None:
    failure = classify(output)
    assert (failure.error_class, failure.recurring_class) == ("infrastructure", "cuda")
    assert not may_be_gpu_fault(failure.recurring_class, failure.error)


def test_lost_peer_is_no_gpu_fault_unless_the_device_has_failed() -> None:
    lost_peer = f"{NCCL_ERROR}ncclRemoteError: a remote process exiting prematurely"
    assert not may_be_gpu_fault("cuda", lost_peer)
    assert may_be_gpu_fault("cuda", f"CUDA error: uncorrectable ECC error encountered\n{lost_peer}")
