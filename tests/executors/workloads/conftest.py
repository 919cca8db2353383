from __future__ import annotations

from collections.abc import Iterator

import pytest
import torch


@pytest.fixture(autouse=True)
def no_granted_gpu(monkeypatch: pytest.MonkeyPatch) -> None:
    """Compute on the CPU even if the user's environment specifies a GPU."""
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")


@pytest.fixture(autouse=True)
def subnormal_numbers_come_back() -> Iterator[None]:
    """Restore subnormal numbers, which the players flush to zero for their whole thread but other tests may need."""
    yield
    torch.set_flush_denormal(False)
