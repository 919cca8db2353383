"""Error patterns that indicate that a program is incompatible with its node's GPU or driver.

The same program may work on another node, so these failures get the error class `cuda`.
"""

from __future__ import annotations

import re

#: The prefix of the error that the built-in programs print when they cannot use the GPU.
UNUSABLE_GPU = "Cannot use the GPU"

INCOMPATIBLE_GPU = re.compile(
    rf"{UNUSABLE_GPU}: "
    # Errors from CUDA and its libraries.
    r"|no kernel image is available|cudaErrorNoKernelImageForDevice|CUDA_ERROR_NO_BINARY_FOR_GPU"
    r"|\bCU[A-Z]+_STATUS_(?:NOT_SUPPORTED_)?ARCH_MISMATCH"
    # Errors from PyTorch. The "Error:" prefix is required because the old-driver text is also printed as a warning by
    # programs that continue and then fail for another reason.
    r"|Error: (?:Torch not compiled with CUDA enabled|No CUDA GPUs are available|Found no NVIDIA driver"
    r"|The NVIDIA driver on your system is too old)"
)
