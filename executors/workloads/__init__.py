"""Built-in workloads: games, search, self-play, training and evaluation, run as standalone programs."""

import os
import sys

# Python sets argv[0] to "-m" while `python -m` locates a workload module. Programs that only import `contract` keep
# their own thread setting.
if sys.argv[:1] == ["-m"]:
    # OpenBLAS reads this variable when numpy is first imported. Inference uses its own thread pool instead.
    os.environ["OPENBLAS_NUM_THREADS"] = "1"
