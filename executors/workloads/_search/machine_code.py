"""Loads the machine code of the kernels. The first process on a machine compiles the code, and caches it in a file.

Numba's own cache would import Numba and set up its compiler in every process, which takes as long as a small job. The
object file needs only llvmlite, on which Numba is built.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import hashlib
import os
import shlex
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple, cast, get_type_hints

import numpy as np

from executors.storage.durable_files import write_atomically
from executors.workloads._search import position_kernels, tree_kernels

KERNEL_MODULES = (tree_kernels, position_kernels)
_PACKAGE_DIR = Path(__file__).parent
_SOURCE_FILES = ("compiler.py", "layout.py", "machine_code.py", "position_kernels.py", "tree_kernels.py")
_CHECKSUM_BYTES = hashlib.sha256().digest_size
#: A process that waits longer for another process's compiler, which may be frozen, runs its own.
_LOCK_WAIT_S, _LOCK_POLL_S = 60, 0.1
#: A second engine would replace the first in the cache of `_create_engine`, and free code that is running.
_ENGINE_LOCK = threading.Lock()


class Parameter(NamedTuple):
    name: str
    #: The element type of an array, or None for an integer.
    dtype: np.dtype[Any] | None = None
    dimensions: int = 0


class _CompilerError(Exception):
    """The message is the last line of the compiler's output."""


def list_parameters(kernel: Callable[..., int]) -> list[Parameter]:
    return [
        Parameter(name) if hint is int else Parameter(name, np.dtype(hint.__metadata__[0]), hint.__metadata__[1])
        for name, hint in get_type_hints(kernel, include_extras=True).items()
        if name != "return"
    ]


def is_compiled() -> bool:
    return _load_machine_code() is not None


@cache
def bind_kernel[Kernel: Callable[..., int]](kernel: Kernel) -> Kernel:
    """Return the compiled kernel. Without Numba, the result runs the same code in the interpreter."""
    engine = _load_machine_code()
    if engine is None:
        return np.errstate(all="ignore")(kernel)  # Hashes overflow by design.
    parameters = list_parameters(kernel)
    argument_types = [
        argument_type
        for _, dtype, dimensions in parameters
        for argument_type in ([ctypes.c_int64] if dtype is None else [ctypes.c_void_p] + [ctypes.c_int64] * dimensions)
    ]
    entry_point = ctypes.CFUNCTYPE(ctypes.c_int64, *argument_types)(engine.get_function_address(kernel.__name__))

    def call_kernel(*values: Any) -> int:
        arguments: list[int] = []
        for (name, dtype, dimensions), value in zip(parameters, values, strict=True):
            if dtype is None:
                arguments.append(value)
                continue
            assert (value.dtype, value.ndim, value.flags.c_contiguous) == (dtype, dimensions, True), name
            arguments += value.ctypes.data, *value.shape
        result: int = entry_point(*arguments)
        return result

    return cast(Kernel, call_kernel)


def create_target_machine() -> Any:
    import llvmlite.binding as llvm

    llvm.initialize_native_target()
    llvm.initialize_native_asmprinter()
    target = llvm.Target.from_triple(llvm.get_process_triple())
    return target.create_target_machine(*_describe_processor(), jit=True)


def _describe_processor() -> tuple[str, str]:
    """Return the name and the features of this processor, as LLVM spells them."""
    import llvmlite.binding as llvm

    try:
        features = llvm.get_host_cpu_features().flatten()
    except RuntimeError:  # LLVM cannot detect them on every system.
        features = ""
    return llvm.get_host_cpu_name(), features


def _load_machine_code() -> Any:
    with _ENGINE_LOCK:
        return _create_engine()


@cache
def _create_engine() -> Any:
    """Return LLVM's execution engine with all kernels. If they cannot be compiled, print a warning and return None."""
    try:
        import llvmlite.binding as llvm

        file_name = _name_cache_file()
        code = _read_cached_code(file_name) or _compile_and_cache_code(file_name)
    except (ImportError, OSError, _CompilerError) as error:
        command = shlex.join([sys.executable, "-m", "pip", "install", "--upgrade", "numba"])
        print(
            f"Warning: the search is several times slower, because Numba cannot compile it ({error}). Run: {command}",
            file=sys.stderr,
        )
        return None
    engine = llvm.create_mcjit_compiler(llvm.parse_assembly(""), create_target_machine())
    engine.add_object_file(llvm.ObjectFileRef.from_data(code))
    engine.finalize_object()
    return engine


def _name_cache_file() -> str:
    """Machines with different processors can share a directory, and so can different releases."""
    import llvmlite

    fingerprint = hashlib.sha256(repr((llvmlite.__version__, sys.platform, _describe_processor())).encode())
    for name in _SOURCE_FILES:
        fingerprint.update((_PACKAGE_DIR / name).read_bytes())
    return f"search-{fingerprint.hexdigest()[:32]}.bin"


def _iter_cache_directories() -> Iterator[Path]:
    """The installation comes first, because all jobs of a node share it. A job's home directory is temporary."""
    yield _PACKAGE_DIR / "__pycache__"
    if directory := os.environ.get("RINGRIFT_JOB_CACHE"):
        yield Path(directory)
    with contextlib.suppress(RuntimeError):  # The user has no home directory.
        yield Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "ringrift"


def _read_cached_code(file_name: str) -> bytes:
    """Return the cached object file, or b"" if there is none. A damaged file would crash the process."""
    for directory in _iter_cache_directories():
        with contextlib.suppress(OSError):
            content = (directory / file_name).read_bytes()
            checksum, code = content[:_CHECKSUM_BYTES], content[_CHECKSUM_BYTES:]
            if hashlib.sha256(code).digest() == checksum:
                return code
    return b""


def _compile_and_cache_code(file_name: str) -> bytes:
    """Of the processes that start together, one compiles and the others read its file."""
    directory = next(filter(_prepare_directory, _iter_cache_directories()), None)
    if directory is None:
        return _run_compiler()
    with _lock_directory(directory):
        if code := _read_cached_code(file_name):
            return code
        code = _run_compiler()
        with contextlib.suppress(OSError):
            write_atomically(directory / file_name, hashlib.sha256(code).digest() + code)
    return code


def _prepare_directory(directory: Path) -> bool:
    """Create a directory if it is missing, and return whether this process can use it."""
    with contextlib.suppress(OSError):
        directory.mkdir(parents=True, exist_ok=True)
        return os.access(directory, os.R_OK | os.W_OK | os.X_OK)
    return False


@contextlib.contextmanager
def _lock_directory(directory: Path) -> Iterator[None]:
    """The lock only saves work, so the block also runs if the file system has no locks."""
    descriptor, deadline_s = os.open(directory, os.O_RDONLY), time.monotonic() + _LOCK_WAIT_S
    try:
        with contextlib.suppress(OSError):
            while time.monotonic() < deadline_s:
                with contextlib.suppress(BlockingIOError):
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    break
                time.sleep(_LOCK_POLL_S)
        yield
    finally:
        os.close(descriptor)


def _run_compiler() -> bytes:
    """Compile in another process, whose end returns Numba's memory."""
    # A user's settings for Numba, such as NUMBA_DISABLE_JIT, are meant for that user's own code.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("NUMBA_")}
    # The compiler optimizes the linked program once, instead of each function together with all that it calls.
    environment |= {"NUMBA_OPT": "0", "PYTHONPATH": os.pathsep.join([str(_PACKAGE_DIR.parents[2]), *sys.path])}
    command = [sys.executable, "-P", "-m", f"{__package__}.compiler"]
    compiler = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    if compiler.returncode:
        last_line = compiler.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise _CompilerError(last_line or f"exit code {compiler.returncode}")
    return compiler.stdout
