"""Translates the `device` arguments and properties of torch's Python functions."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.overrides import TorchFunctionMode

from . import transfers
from .devices import parse_cuda_device, parse_device
from .operators import HOST_GENERATOR_ERROR
from .placement import get_ordinal, name_device, place_tensor

#: These functions take a device only to describe it.
DEVICE_PARSERS = (torch.device, torch._C._nn._parse_to)
#: These functions return their argument, or share its memory, if it needs no conversion.
CONVERTERS = (torch.as_tensor, torch.asarray)


class FunctionMode(TorchFunctionMode):
    def __torch_function__(
        self,
        function: Callable[..., Any],
        types: object,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
    ) -> Any:
        options = dict(kwargs or {})
        if replacement := _REPLACEMENTS.get(function):
            return replacement(*args, **options)
        if function in DEVICE_PARSERS:
            return function(*args, **options)
        if options.pop("pin_memory", False):
            return transfers.mark_pinned(function(*args, **options))
        if options.get("device") is not None:
            return _create_on_device(function, args, options)
        return function(*args, **options)


def _create_on_device(function: Callable[..., Any], args: Sequence[Any], options: dict[str, Any]) -> Any:
    ordinal = parse_device(options["device"])
    if ordinal is not None:
        if options.get("generator") is not None:
            raise RuntimeError(HOST_GENERATOR_ERROR)
        options["device"] = "cpu"
    created = function(*args, **options)
    if not isinstance(created, Tensor):
        return created
    # A function such as `zeros_like` has put its result on the device of its argument.
    if function in CONVERTERS or get_ordinal(created) is not None:
        return transfers.move_tensor(created, ordinal)
    return place_tensor(created, ordinal)


def _get_device(tensor: Tensor) -> torch.device:
    ordinal = get_ordinal(tensor)
    return tensor.device if ordinal is None else torch.device("cuda", ordinal)


def _convert(tensor: Tensor, *args: Any, copy: bool = False, **options: Any) -> Tensor:
    device, dtype, non_blocking, memory_format = torch._C._nn._parse_to(*args, **options)
    if args and isinstance(args[0], Tensor):
        ordinal = get_ordinal(args[0])
    elif device is None:
        ordinal = get_ordinal(tensor)
    elif device.type == "meta":
        return tensor.to(*args, **options)
    else:
        ordinal = parse_device(device)
    converted = tensor.to(dtype or tensor.dtype, copy=copy, memory_format=memory_format or torch.preserve_format)
    return transfers.move_tensor(converted, ordinal, non_blocking=non_blocking)


def _move_to_gpu(tensor: Tensor, device: torch.device | str | int | None = None, non_blocking: bool = False) -> Tensor:
    return transfers.move_tensor(tensor, parse_cuda_device(device), non_blocking=non_blocking)


def _require_readable_by_numpy(tensor: Tensor) -> Tensor:
    if (ordinal := get_ordinal(tensor)) is not None:
        raise TypeError(
            f"can't convert {name_device(ordinal)} device type tensor to numpy. "
            "Use Tensor.cpu() to copy the tensor to host memory first."
        )
    transfers.require_copy_finished(tensor)
    return tensor


def _convert_to_numpy(tensor: Tensor, *, force: bool = False) -> Any:
    source = transfers.move_tensor(tensor, None) if force else tensor
    return _require_readable_by_numpy(source).numpy(force=force)


def _convert_to_list(tensor: Tensor) -> Any:
    if get_ordinal(tensor) is not None:
        transfers.wait_for_device()
    transfers.require_copy_finished(tensor)
    return tensor.tolist()


def _convolve_and_activate(features: Tensor, weight: Tensor, bias: Tensor, *geometry: Any) -> Tensor:
    return torch.conv2d(features, weight, bias, *geometry).relu_()


def _convolve_add_and_activate(
    features: Tensor, weight: Tensor, addend: Tensor, factor: float, bias: Tensor, *geometry: Any
) -> Tensor:
    sums = torch.conv2d(features, weight, bias, *geometry)
    if (addend.shape, addend.dtype) != (sums.shape, sums.dtype):
        raise RuntimeError("simulated CUDA: cuDNN neither broadcasts nor converts the addend of a convolution")
    return sums.add_(addend, alpha=factor).relu_()


def _get_property_reader(name: str) -> Any:
    """Return the function that a mode receives when a property of a tensor is read."""
    return getattr(Tensor, name).__get__


_REPLACEMENTS: dict[Callable[..., Any], Callable[..., Any]] = {
    _get_property_reader("device"): _get_device,
    _get_property_reader("is_cuda"): lambda tensor: get_ordinal(tensor) is not None,
    _get_property_reader("is_cpu"): lambda tensor: get_ordinal(tensor) is None and tensor.is_cpu,
    torch.cudnn_convolution_relu: _convolve_and_activate,
    torch.cudnn_convolution_add_relu: _convolve_add_and_activate,
    Tensor.to: _convert,
    Tensor.cpu: lambda tensor: transfers.move_tensor(tensor, None),
    Tensor.cuda: _move_to_gpu,
    Tensor.pin_memory: lambda tensor: transfers.mark_pinned(tensor.clone()),
    Tensor.is_pinned: transfers.is_pinned,
    Tensor.numpy: _convert_to_numpy,
    Tensor.__array__: lambda tensor, *args, **options: _require_readable_by_numpy(tensor).__array__(*args, **options),
    Tensor.tolist: _convert_to_list,
    Tensor.__deepcopy__: lambda tensor, memo: place_tensor(tensor.__deepcopy__(memo), get_ordinal(tensor)),
}
