"""Installs the simulator after `import torch`, in every Python process that has this directory on PYTHONPATH."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType


@contextmanager
def _hide_real_gpus() -> Iterator[None]:
    """Empty CUDA_VISIBLE_DEVICES while a CUDA build of torch loads the real driver."""
    visible_devices = os.environ.get("CUDA_VISIBLE_DEVICES")
    os.environ["CUDA_VISIBLE_DEVICES"] = ""
    try:
        yield
    finally:
        if visible_devices is None:
            del os.environ["CUDA_VISIBLE_DEVICES"]
        else:
            os.environ["CUDA_VISIBLE_DEVICES"] = visible_devices


class _TorchLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        with _hide_real_gpus():
            super().exec_module(module)
            if module.backends.cuda.is_built():
                module._C._cuda_getDeviceCount()  # This initializes the driver, which reads the variable only once.
        from cuda_simulator.install import install_simulator  # type: ignore[import-not-found]

        install_simulator()


class _TorchFinder:
    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name == "torch" else None
        if spec is not None and spec.origin is not None:
            spec.loader = _TorchLoader(name, spec.origin)
        return spec


sys.meta_path.insert(0, _TorchFinder())

# Python loads only the first sitecustomize module on its path, so this module hides that of the test isolation.
with suppress(ImportError):
    from port_guard import install_port_guard

    install_port_guard()
