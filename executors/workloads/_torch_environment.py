"""The environment variable that lets the built-in programs use a GPU with only its driver."""

import os


def disable_torch_kernel_compilation() -> None:
    """Make torch use its prebuilt kernels, unless the user has set the variable. Call this before importing torch.

    A CUDA build of torch otherwise sends some operators to Triton, which fails without a C compiler and Python's
    headers. Child processes, such as torchrun's workers, inherit the variable.
    """
    os.environ.setdefault("TORCH_DISABLE_NATIVE_JIT", "1")
