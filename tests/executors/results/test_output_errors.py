"""The error class and the advice that follow from the errors in a program's output."""

from __future__ import annotations

import signal

import pytest

from executors.process.shim_client import ExitRecord
from executors.results import output_errors
from executors.results.classification import classify_job_outcome
from executors.results.outcome import MAX_ERROR_CHARS, Failure
from executors.results.output_errors import OUT_OF_MEMORY_ADVICE, may_be_gpu_fault
from tests.executors.results.outcomes import PLAIN, by_signal, code, work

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


BELOW = "Compile with `TORCH_USE_CUDA_DSA` to enable device-side assertions."
#: Error output as libraries print it, and its failure class according to NVIDIA's documentation.
GPU_WORDS = [
    ("RuntimeError: CUDA error: device-side assert triggered", "user"),
    ("torch.AcceleratorError: CUDA error: an illegal memory access was encountered", "user"),
    ("RuntimeError: CUDA error: misaligned address", "user"),
    ("RuntimeError: CUDA error: unspecified launch failure", "user"),
    ("RuntimeError: CUDA error: the launch timed out and was terminated", "user"),
    ("RuntimeError: CUDA error: invalid device ordinal", "user"),
    ("RuntimeError: CUDA error: no kernel image is available for execution on the device", "cuda"),
    ("cudaErrorNoKernelImageForDevice", "cuda"),
    ("CUDA_ERROR_NO_BINARY_FOR_GPU", "cuda"),
    ("RuntimeError: cuDNN error: CUDNN_STATUS_NOT_SUPPORTED_ARCH_MISMATCH", "cuda"),
    ("AssertionError: Torch not compiled with CUDA enabled", "cuda"),
    ("RuntimeError: No CUDA GPUs are available", "cuda"),
    ("RuntimeError: The NVIDIA driver on your system is too old (found version 12040).", "cuda"),
    ("UserWarning: CUDA initialization: The NVIDIA driver on your system is too old\nKeyError: 'x'", "user"),
    ("cudaErrorIllegalAddress: an illegal memory access was encountered", "user"),
    ("CUDA_ERROR_ILLEGAL_INSTRUCTION", "user"),
    ("RuntimeError: CUDA error: CUBLAS_STATUS_INVALID_VALUE when calling `cublasSgemm`", "user"),
    ("RuntimeError: cuDNN error: CUDNN_STATUS_BAD_PARAM", "user"),
    ("torch.OutOfMemoryError: CUDA out of memory. Tried to allocate 2.00 GiB", "oom"),
    ("RuntimeError: CUDA error: out of memory", "oom"),
    ("Cuda failure 2 'out of memory'", "oom"),
    ("cudaErrorMemoryAllocation: out of memory", "oom"),
    ("CUDA_ERROR_OUT_OF_MEMORY: out of memory", "oom"),
    ("RuntimeError: CUDA error: CUBLAS_STATUS_ALLOC_FAILED when calling `cublasCreate(handle)`", "oom"),
    ("RuntimeError: cuDNN error: CUDNN_STATUS_ALLOC_FAILED", "oom"),
    ("cuFFT error: CUFFT_ALLOC_FAILED", "oom"),
    ("XlaRuntimeError: RESOURCE_EXHAUSTED: Out of memory while trying to allocate 8 bytes.", "oom"),
    ("numpy._core._exceptions._ArrayMemoryError: Unable to allocate 7.28 TiB", "oom"),
    ("RuntimeError: CUDA error: uncorrectable ECC error encountered", "cuda"),
    ("CUDA error: uncorrectable ECC error encountered\nCUDA error: unspecified launch failure", "cuda"),
    ("RuntimeError: CUDA error: unknown error", "cuda"),
    ("RuntimeError: CUDA error: system not yet initialized", "cuda"),
    ("RuntimeError: CUDA error: CUBLAS_STATUS_EXECUTION_FAILED", "cuda"),
    ("RuntimeError: cuDNN error: CUDNN_STATUS_INTERNAL_ERROR", "cuda"),
    ("Unable to determine the device handle for GPU0: GPU is lost.", "cuda"),
]


@pytest.mark.parametrize(("words", "error_class"), GPU_WORDS, ids=[row[0][:70] for row in GPU_WORDS])
def test_gpu_errors_are_classified_by_their_documented_meaning(words: str, error_class: str) -> None:
    verdict = classify_job_outcome(code(1), None, work(), PLAIN, stderr=f"Traceback\n{words}\n{BELOW}\n")
    assert isinstance(verdict, Failure)
    assert verdict.error_class == error_class


@pytest.mark.parametrize(
    "words",
    [
        "memory allocation of 70368744177664 bytes failed",
        "FATAL ERROR: Reached heap limit Allocation failed - JavaScript heap out of memory",
        "terminate called after throwing an instance of 'std::bad_alloc'",
    ],
)
def test_allocation_abort_is_out_of_memory_in_any_language(words: str) -> None:
    verdict = classify_job_outcome(
        by_signal(signal.SIGABRT), None, work(), PLAIN, stderr=f"game 7\n{words}\nnote: a backtrace\n"
    )
    assert isinstance(verdict, Failure)
    assert verdict.error_class == "oom"


@pytest.mark.parametrize("ended", [code(1), by_signal(9, oom=True)])
def test_an_error_of_memory_begins_with_what_happened_and_ends_with_what_to_do(ended: ExitRecord) -> None:
    said = "torch.OutOfMemoryError: CUDA out of memory. Tried to allocate 2.00 GiB"
    verdict = classify_job_outcome(ended, None, work(), PLAIN, stderr=f"{'x' * 400}\n" * 30 + said)
    assert isinstance(verdict, Failure)
    assert said in verdict.error.splitlines()[0]
    assert verdict.error[:MAX_ERROR_CHARS].endswith(f"{said}\n{OUT_OF_MEMORY_ADVICE}"), "it is reported whole"
