"""Train a model in a RingRift checkout, using its module `app.training.train`.

    train.py --checkpoint-dir DIR [--options="extra trainer options"] [trainer options]

Training resumes from the newest usable checkpoint in the directory, if there is one. The trainer never deletes its
periodic checkpoints, so this adapter deletes all but the last two to keep the directory below the upload size limit.
"""

from __future__ import annotations

import argparse
import os
import re
import runpy
import sys
import threading
import time
from pathlib import Path

PERIODIC = re.compile(r"checkpoint_epoch_(\d+)(_early_stopping)?\.pth")
KEPT_EPOCHS = 2
PRUNE_EVERY_S = 2.0


def find_resume_checkpoint(directory: Path, arguments: list[str]) -> Path | None:
    """Return the newest checkpoint that leaves at least one epoch to train.

    The trainer writes its model only during an epoch, so resuming after the last epoch would produce no model.
    """
    parser = argparse.ArgumentParser(allow_abbrev=False, add_help=False)
    parser.add_argument("--epochs", type=int, default=sys.maxsize)
    epochs = parser.parse_known_args(arguments)[0].epochs
    # The early-stopping state is saved after its checkpoint and is not a checkpoint itself.
    files = [path for path in directory.glob("*.pth") if not path.stem.endswith("_early_stopping")]
    usable = [path for path in files if parse_completed_epochs(path) < epochs]
    return max(usable, key=lambda path: path.stat().st_mtime, default=None)


def parse_completed_epochs(checkpoint: Path) -> int:
    """Return the number of completed epochs, based on the file name. Emergency checkpoints number epochs from 0."""
    match = re.search(r"epoch_(\d+)$", checkpoint.stem)
    return int(match[1]) + ("emergency" in checkpoint.stem) if match else 0


def prune_old_checkpoints(directory: Path) -> None:
    """Delete all but the newest periodic checkpoints. Files get a matching name only after they are fully written."""
    matches = [match for path in directory.glob("*.pth") if (match := PERIODIC.fullmatch(path.name))]
    outdated = sorted({int(match[1]) for match in matches if not match[2]})[:-KEPT_EPOCHS]
    for match in matches:
        if int(match[1]) in outdated:
            (directory / match[0]).unlink(missing_ok=True)


def delete_weight_averaging_files(directory: Path) -> None:
    """Delete the weight-averaging files of an earlier run. The trainer reads only the files from its current run."""
    for path in directory.glob("avg_ckpt_*.pt"):
        path.unlink()


def prune_checkpoints_periodically(directory: Path) -> None:
    while True:
        time.sleep(PRUNE_EVERY_S)
        prune_old_checkpoints(directory)


def main() -> None:
    parser = argparse.ArgumentParser(allow_abbrev=False, add_help=False)
    parser.add_argument("--checkpoint-dir", type=Path, required=True)
    parser.add_argument("--options", default="")
    args, trainer_args = parser.parse_known_args()
    if "--help" in trainer_args:
        parser.print_help()
    arguments = [*trainer_args, *args.options.split()]
    checkpoint = find_resume_checkpoint(args.checkpoint_dir, arguments)
    resume = ["--resume", str(checkpoint)] if checkpoint else []
    sys.argv[1:] = ["--checkpoint-dir", str(args.checkpoint_dir), *arguments, *resume]
    # Under torchrun, the processes of one node share the directory.
    if "--distributed" not in arguments or os.environ.get("LOCAL_RANK", "0") == "0":
        delete_weight_averaging_files(args.checkpoint_dir)
        threading.Thread(target=prune_checkpoints_periodically, args=(args.checkpoint_dir,), daemon=True).start()
    runpy.run_module("app.training.train", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
