"""Lets the built-in trainer compute on a CPU as it does on a GPU with bfloat16."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest import mock

import torch
from torch.utils._python_dispatch import _disable_current_modes

from executors.workloads.nn import net
from executors.workloads.nn.general import GeneralNet
from tests.support.simulated_cuda.cuda_simulator.tensor_cores import TensorCoreMode


@contextmanager
def train_in_bfloat16() -> Iterator[None]:
    with (
        mock.patch.object(net, "choose_training_precision", return_value=torch.bfloat16),
        mock.patch.object(GeneralNet, "export", _disable_current_modes()(GeneralNet.export)),
        TensorCoreMode(),
    ):
        yield
