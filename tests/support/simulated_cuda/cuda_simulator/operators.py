"""Checks the devices of each operator's operands, and puts its results on the same GPU."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import torch
from torch._ops import OpOverload
from torch.utils._python_dispatch import TorchDispatchMode

from . import devices, transfers
from .graphs import CUDAGraph
from .placement import get_ordinal, name_device, place_tensor
from .tensor_cores import call_operator
from .wrong_results import distort_result

aten = torch.ops.aten
#: Operators whose index tensors may be on the host.
INDEXING = {aten.index, aten.index_put, aten.index_put_, aten._index_put_impl_}
#: Operators that make the host wait for the device.
SYNCHRONIZING = {aten._local_scalar_dense, aten.item, aten.is_nonzero, aten.nonzero, aten.equal, aten.masked_select}
CONVOLUTIONS = {aten.convolution, aten.conv1d, aten.conv2d}
HOST_GENERATOR_ERROR = "Expected a 'cuda' device type for generator but found 'cpu'"


class OperatorMode(TorchDispatchMode):
    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False  # Skipping the compiler would import it, which takes seconds.

    def __torch_dispatch__(
        self, operator: OpOverload, types: object, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        kwargs = kwargs or {}
        with torch._C.DisableTorchFunction():
            tensors = _list_tensors([*args, *kwargs.values()])
            if transfers.unfinished_copies and not operator.is_view:
                for tensor in tensors:
                    transfers.require_copy_finished(tensor)
            ordinal = next((ordinal for ordinal in map(get_ordinal, tensors) if ordinal is not None), None)
            if ordinal is None or _may_mix_devices(operator):
                return _launch_operator(operator, args, kwargs)
            _check_devices(operator, args, tensors, ordinal)
            _check_support(operator, args, kwargs, ordinal)
            if operator.overloadpacket in SYNCHRONIZING or _has_mask_as_index(operator, args):
                transfers.wait_for_device()
            devices.counters["operators"] += not operator.is_view
            result = _launch_operator(operator, args, kwargs)
            for tensor in _list_tensors([result]):
                distort_result(operator, tensor, devices.get_gpu(ordinal).uuid)
                place_tensor(tensor, ordinal)
            return result


def _launch_operator(operator: OpOverload, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    # A new tensor is still on the host here, so a capture cannot skip the operators of the host.
    graph = CUDAGraph.capturing
    return graph.record_operator(operator, args, kwargs) if graph else call_operator(operator, args, kwargs)


def _has_mask_as_index(operator: OpOverload, args: Sequence[Any]) -> bool:
    """The shape of such an operator's result depends on the values of the mask."""
    return operator.overloadpacket is aten.index and any(index.dtype == torch.bool for index in _list_tensors(args[1]))


def _list_tensors(values: Sequence[Any]) -> list[torch.Tensor]:
    tensors = []
    for value in values:
        if isinstance(value, torch.Tensor):
            tensors.append(value)
        elif isinstance(value, list | tuple):
            tensors += _list_tensors(value)
    return tensors


def _may_mix_devices(operator: OpOverload) -> bool:
    return operator.namespace == "c10d" or operator.overloadpacket in (aten.copy_, aten.set_)


def _check_devices(operator: OpOverload, args: Sequence[Any], tensors: list[torch.Tensor], ordinal: int) -> None:
    operands = tensors
    if operator.overloadpacket in INDEXING:
        if get_ordinal(args[0]) is None:
            raise RuntimeError("indices should be either on cpu or on the same device as the indexed tensor (cpu)")
        operands = [args[0], *_list_tensors(args[2:])]
    is_in_place = operator.overloadpacket.__name__.endswith("_")
    for position, operand in enumerate(operands):
        operand_ordinal = get_ordinal(operand)
        is_written = is_in_place and position == 0
        is_host_scalar = operand_ordinal is None and operand.dim() == 0 and not is_written
        if operand_ordinal != ordinal and not is_host_scalar:
            raise RuntimeError(
                "Expected all tensors to be on the same device, but found at least two devices, "
                f"{name_device(ordinal)} and {name_device(operand_ordinal)}! (in {operator})"
            )


def _check_support(operator: OpOverload, args: Sequence[Any], kwargs: Mapping[str, Any], ordinal: int) -> None:
    capability = devices.get_gpu(ordinal).capability
    if capability < devices.OLDEST_CAPABILITY:
        raise devices.build_cuda_error("no kernel image is available for execution on the device")
    if kwargs.get("generator") is not None:
        raise RuntimeError(HOST_GENERATOR_ERROR)
    is_bfloat16_convolution = operator.overloadpacket in CONVOLUTIONS and args[0].dtype == torch.bfloat16
    if is_bfloat16_convolution and capability < (8, 0):
        raise RuntimeError("simulated CUDA: cuDNN has no bfloat16 convolution below compute capability 8.0")
