"""Messages which show that a program's software does not fit the GPU or driver of its node.

The same program may work on another node, so these failures have the class `cuda`.
"""

from __future__ import annotations

import re

#: the beginning of the built-in programs' message
UNUSABLE_GPU = "Cannot use the GPU"

INCOMPATIBLE_GPU = re.compile(
    rf"{UNUSABLE_GPU}: "
    # CUDA and its libraries
    r"|no kernel image is available|cudaErrorNoKernelImageForDevice|CUDA_ERROR_NO_BINARY_FOR_GPU"
    r"|\bCU[A-Z]+_STATUS_(?:NOT_SUPPORTED_)?ARCH_MISMATCH"
    # PyTorch; as a warning the last of these is also printed by programs that go on and fail for another reason
    r"|Error: (?:Torch not compiled with CUDA enabled|No CUDA GPUs are available|Found no NVIDIA driver"
    r"|The NVIDIA driver on your system is too old)"
)
