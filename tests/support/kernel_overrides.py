"""Finds the operator calls that a CUDA build of torch would not run with its prebuilt kernels.

`torch._native` overrides some operators with kernels that Triton or another compiler builds at run time. Each override
has a condition on the operator's arguments. This module applies those conditions to calls on the CPU. It cannot see
the calls that one C++ kernel makes to another.
"""

from __future__ import annotations

import importlib
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from functools import cache, partial
from typing import Any
from unittest import mock

import torch
from torch._native import registry
from torch._native.dsl_registry import dsl_registry
from torch.utils._python_dispatch import TorchDispatchMode

_OVERRIDES_PACKAGE = "torch._native.ops"
_COMPOSITE_KEY = torch._C.DispatchKey.CompositeImplicitAutograd


@cache
def read_cuda_overrides() -> dict[str, list[Any]]:
    """Return the overrides by operator name, as torch registers them on a machine that has every compiler."""
    overrides: dict[tuple[str, ...], list[Any]] = {}
    with ExitStack() as patches:
        # torch has skipped the overrides of missing compilers, so they are imported again into an empty registry.
        patches.enter_context(mock.patch.object(registry, "_graphs", overrides))
        patches.enter_context(mock.patch.object(registry, "_update_registration_maps"))
        for compiler in dsl_registry.list_all_dsls():
            compiler_module = dsl_registry.get_dsl_module(compiler)
            register_override = partial(registry.register_op_override, compiler)
            patches.enter_context(mock.patch.object(compiler_module, "register_op_override", register_override))
        patches.enter_context(mock.patch(_OVERRIDES_PACKAGE))
        patches.enter_context(mock.patch.dict(sys.modules))
        for name in list(sys.modules):
            if name.startswith(_OVERRIDES_PACKAGE):
                del sys.modules[name]
        importlib.import_module(_OVERRIDES_PACKAGE)
    return {_format_operator_name(nodes[0]): nodes for nodes in overrides.values() if nodes[0].dispatch_key == "CUDA"}


def _format_operator_name(override: Any) -> str:
    # torch 2.13 overrides only aten's operators, and does not store their namespace.
    namespace = getattr(override, "lib_symbol", "aten")
    return f"{namespace}::{override.op_symbol.removesuffix('.default')}"


def _matches_on_gpu(override: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bool:
    with (
        mock.patch.object(torch.Tensor, "is_cuda", True),
        mock.patch.object(torch.accelerator, "current_accelerator", return_value=torch.device("cpu")),
        mock.patch.object(torch.cuda, "is_available", return_value=True),
        mock.patch.object(torch.cuda, "get_device_capability", return_value=(10, 0)),
    ):
        try:
            return bool(override.cond_fn(*args, **kwargs))
        except ModuleNotFoundError:
            # Some conditions import their compiler after they have accepted the layout of the arguments.
            return True


class OverrideRecorder(TorchDispatchMode):
    """Collects the compiler, operator and argument shapes of each call that matches an override."""

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._overrides = read_cuda_overrides()
        self.matches: set[tuple[str, str, tuple[tuple[int, ...], ...]]] = set()

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False  # Skipping the compiler would import it, which takes seconds.

    def __torch_dispatch__(
        self, operator: Any, types: object, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        kwargs = kwargs or {}
        for override in self._overrides.get(operator.name(), ()):
            if _matches_on_gpu(override, args, kwargs):
                shapes = tuple(tuple(argument.shape) for argument in args if isinstance(argument, torch.Tensor))
                self.matches.add((override.dsl_name, override.op_symbol, shapes))
        if torch._C._dispatch_has_kernel_for_dispatch_key(operator.name(), _COMPOSITE_KEY):
            # In inference mode, an operator such as matmul arrives before torch has divided it into others.
            with self:
                return operator._op_dk(_COMPOSITE_KEY, *args, **kwargs)
        return operator(*args, **kwargs)
