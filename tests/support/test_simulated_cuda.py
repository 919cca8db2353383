"""The simulator rejects what CUDA rejects, and allows what CUDA allows."""

from __future__ import annotations

import io
import os
from collections.abc import Iterator
from dataclasses import replace

import pytest
import torch

from tests.support.gpu_cards import H100, L4, MIB, RTX_4090, T4, Card, ComputeMode, format_card_uuid
from tests.support.simulated_cuda.other_process import hold_gpu_in_other_process
from tests.support.simulated_cuda.runner import CudaCallError, CudaRunner, start_cuda_runner

pytestmark = pytest.mark.system

SAME_DEVICE = "Expected all tensors to be on the same device"
UNSYNCHRONIZED = "before it synchronized"
BUSY = "CUDA-capable device.s. is/are busy or unavailable"
BFLOAT16_CONVOLUTION = "torch.conv1d(gpu.bfloat16()[None, None], gpu.bfloat16()[None, None])"


@pytest.fixture(scope="module")
def runner() -> Iterator[CudaRunner]:
    with start_cuda_runner() as started:
        yield started


def evaluate(expression: str) -> object:
    names = {"torch": torch, "host": torch.ones(2), "gpu": torch.ones(2, device="cuda"), "reload": save_and_load}
    return eval(expression, names)


def save_and_load(tensor: torch.Tensor, map_location: str | None = None) -> torch.Tensor:
    buffer = io.BytesIO()
    torch.save(tensor, buffer)
    return torch.load(io.BytesIO(buffer.getvalue()), map_location)


@pytest.mark.parametrize(
    ("expression", "error"),
    [
        ("gpu + host", SAME_DEVICE),
        ("gpu + gpu.to('cuda:1')", SAME_DEVICE),
        ("torch.cat([gpu, host])", SAME_DEVICE),
        ("host.sum().add_(gpu.sum())", SAME_DEVICE),
        ("torch.nn.Linear(2, 2).cuda()(host)", SAME_DEVICE),
        ("reload(gpu) + host", SAME_DEVICE),
        ("host[gpu.long()]", "indices should be either on cpu"),
        ("gpu[:1].numpy()", "can't convert cuda:0 device type tensor to numpy"),
        ("torch.rand(2, device='cuda', generator=torch.Generator())", "device type for generator"),
        ("gpu.uniform_(generator=torch.Generator())", "device type for generator"),
        ("host.to('cuda:2')", "invalid device ordinal"),
        ("gpu.to('cpu', non_blocking=True).numpy()", UNSYNCHRONIZED),
        ("gpu.to('cpu', non_blocking=True) + 1", UNSYNCHRONIZED),
        (BFLOAT16_CONVOLUTION, "no bfloat16 convolution"),
    ],
)
def test_misuse_of_cuda_is_rejected(runner: CudaRunner, expression: str, error: str) -> None:
    with pytest.raises(CudaCallError, match=error):
        runner.call([T4, T4], evaluate, expression)


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("(gpu + host.sum()).tolist()", [3, 3]),
        ("gpu[host.long()].is_cuda", True),
        ("host.copy_(gpu * 2).numpy().tolist()", [2, 2]),
        ("torch.zeros_like(gpu, device='cpu').is_cuda", False),
        ("torch.as_tensor(host, device='cuda').is_cuda, host.is_cuda", (True, False)),
        ("torch.autograd.grad(host.requires_grad_().cuda().sum(), host)[0].is_cuda", False),
        ("reload(gpu, 'cpu').is_cuda, str(reload(host, 'cuda:1').device)", (False, "cuda:1")),
        (f"{BFLOAT16_CONVOLUTION}.item()", 2),
    ],
)
def test_correct_use_of_cuda_is_allowed(runner: CudaRunner, expression: str, expected: object) -> None:
    assert runner.call([L4, L4], evaluate, expression) == expected


def read_copy_after_event(is_event_after_copy: bool) -> list[float]:
    event = torch.cuda.Event()
    tensor = torch.ones(2, device="cuda")
    event.record()
    copied = tensor.to("cpu", non_blocking=True)
    if is_event_after_copy:
        event.record()
    event.synchronize()
    return copied.tolist()


def test_an_event_finishes_only_the_copies_before_it(runner: CudaRunner) -> None:
    assert runner.call([L4], read_copy_after_event, True) == [1, 1]
    with pytest.raises(CudaCallError, match=UNSYNCHRONIZED):
        runner.call([L4], read_copy_after_event, False)


def list_gpu_names(visible_devices: str) -> list[str]:
    os.environ["CUDA_VISIBLE_DEVICES"] = visible_devices
    return [torch.cuda.get_device_name(ordinal) for ordinal in range(torch.cuda.device_count())]


@pytest.mark.parametrize(
    ("visible_devices", "expected"), [("", []), ("1,0", [L4, T4]), (format_card_uuid(1), [L4]), ("0,9,1", [T4])]
)
def test_cuda_visible_devices_selects_cards(runner: CudaRunner, visible_devices: str, expected: list[Card]) -> None:
    assert runner.call([T4, L4], list_gpu_names, visible_devices) == [card.name for card in expected]


def test_a_process_without_cards_cannot_use_cuda(runner: CudaRunner) -> None:
    with pytest.raises(CudaCallError, match="No CUDA GPUs are available"):
        runner.call([], evaluate, "gpu")


def allocate_in_turn(*sizes_mib: int) -> None:
    for size_mib in sizes_mib:
        torch.empty(size_mib * MIB, dtype=torch.uint8, device="cuda")


def test_a_process_can_allocate_only_the_memory_that_the_desktop_leaves(runner: CudaRunner) -> None:
    card = replace(RTX_4090, total_mib=RTX_4090.total_mib - RTX_4090.free_mib + 8)
    runner.call([card], allocate_in_turn, 8, 8)
    assert runner.usage is not None
    assert runner.usage.peak_bytes == 8 * MIB
    with pytest.raises(
        CudaCallError, match=r"torch\.OutOfMemoryError: CUDA out of memory\. Tried to allocate 9\.00 MiB"
    ):
        runner.call([card], allocate_in_turn, 9)


def allocate_beside_other_process(ordinal: int) -> None:
    with hold_gpu_in_other_process():
        torch.ones(1, device=ordinal)


def allocate_after_other_process() -> None:
    with hold_gpu_in_other_process():
        pass
    torch.ones(1, device="cuda")


def test_a_card_in_exclusive_mode_accepts_one_process_at_a_time(runner: CudaRunner) -> None:
    runner.call([L4], allocate_beside_other_process, 0)
    runner.call([H100, H100], allocate_beside_other_process, 1)
    runner.call([H100], allocate_after_other_process)
    with pytest.raises(CudaCallError, match=BUSY):
        runner.call([H100], allocate_beside_other_process, 0)


def test_a_card_in_prohibited_mode_accepts_no_process(runner: CudaRunner) -> None:
    with pytest.raises(CudaCallError, match=BUSY):
        runner.call([replace(H100, compute_mode=ComputeMode.PROHIBITED)], evaluate, "gpu")
