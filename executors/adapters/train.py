"""Train a model of a RingRift checkout, by its program `app.training.train`.

    train.py --checkpoint-dir FOLDER [--options="more of the program's"] [options of the program]

Resumes from the newest usable checkpoint in the folder, if there is one.
"""

from __future__ import annotations

import argparse
import re
import runpy
import sys
from pathlib import Path


def resume_point(directory: Path, arguments: list[str]) -> Path | None:
    """Choose the newest checkpoint from which the program trains at least one epoch.

    The program writes its model only during an epoch, so resuming after the last one would leave no model.
    """
    parser = argparse.ArgumentParser(allow_abbrev=False, add_help=False)
    parser.add_argument("--epochs", type=int, default=sys.maxsize)
    epochs = parser.parse_known_args(arguments)[0].epochs
    # The state of early stopping is saved after its checkpoint, and is not a checkpoint itself.
    files = [path for path in directory.glob("*.pth") if not path.stem.endswith("_early_stopping")]
    usable = [path for path in files if completed_epochs(path) < epochs]
    return max(usable, key=lambda path: path.stat().st_mtime, default=None)


def completed_epochs(checkpoint: Path) -> int:
    """Read from a checkpoint's name how many epochs it has completed. Emergency checkpoints count from 0."""
    match = re.search(r"epoch_(\d+)$", checkpoint.stem)
    return int(match[1]) + ("emergency" in checkpoint.stem) if match else 0


def main() -> None:
    parser = argparse.ArgumentParser(allow_abbrev=False, add_help=False)
    parser.add_argument("--checkpoint-dir", type=Path, required=True)
    parser.add_argument("--options", default="")
    chosen, rest = parser.parse_known_args()
    if "--help" in rest:
        parser.print_help()
    arguments = [*rest, *chosen.options.split()]
    checkpoint = resume_point(chosen.checkpoint_dir, arguments)
    resume = ["--resume", str(checkpoint)] if checkpoint else []
    sys.argv[1:] = ["--checkpoint-dir", str(chosen.checkpoint_dir), *arguments, *resume]
    runpy.run_module("app.training.train", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
