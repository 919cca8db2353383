"""Built-in workloads: games, search, self-play, training and evaluation, run as standalone programs.

Users import only `bot.ModelBot`. Stored templates and the manual name the modules that run with `python -m`, so those
modules cannot move.
"""

import os
import sys

from executors.workloads import _torch_environment

# Python sets argv[0] to "-m" while `python -m` locates a workload module. Programs that only import `contract` keep
# their own thread setting.
if sys.argv[:1] == ["-m"]:
    # OpenBLAS reads this variable when numpy is first imported. Inference uses its own thread pool instead.
    os.environ["OPENBLAS_NUM_THREADS"] = "1"
    # argv[0] is also "-m" while Python locates a user's program, whose package may import this package.
    if f"{__name__}." in sys.orig_argv[-len(sys.argv)]:
        _torch_environment.disable_torch_kernel_compilation()
