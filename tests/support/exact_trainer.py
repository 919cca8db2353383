"""The built-in trainer in double precision: `python exact_trainer.py HOLD_FILE [trainer arguments]`.

In single precision, the optimizer amplifies rounding errors so much that even reordering the rows of a batch changes
the weights visibly. At step 30, the trainer waits while HOLD_FILE exists, and writes its process ID next to that file.
"""

from __future__ import annotations

import os
import sys
import time
from pathlib import Path
from unittest import mock

import torch

from executors.workloads import contract, training

HELD_STEP = 30


class HeldTrainer(training.Trainer):
    has_started = False

    def advance(self) -> None:
        rank, hold_file = os.environ.get("RANK", "0"), Path(sys.argv[1])
        if not self.has_started:
            self.has_started = True
            print(f"rank {rank} starts at step {self.step}", flush=True)
        if self.step == HELD_STEP and hold_file.exists():
            Path(f"{hold_file}{rank}").write_text(str(os.getpid()))
            while hold_file.exists():
                time.sleep(0.2)
        super().advance()


if __name__ == "__main__":
    torch.set_default_dtype(torch.float64)
    with (
        mock.patch.object(torch.Tensor, "float", torch.Tensor.double),
        mock.patch.object(training, "Trainer", HeldTrainer),
    ):
        contract.run(training.main, sys.argv[2:])
