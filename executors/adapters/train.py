"""Train a model of a RingRift checkout, by its program `app.training.train`.

    train.py --checkpoint-dir FOLDER [--options="more of the program's"] [options of the program]

Resumes from the newest usable checkpoint in the folder, if there is one. The program never deletes its periodic
checkpoints, so all but the last two are deleted here; otherwise the folder would outgrow the limit for uploads.
"""

from __future__ import annotations

import argparse
import re
import runpy
import sys
import threading
import time
from pathlib import Path

PERIODIC = re.compile(r"checkpoint_epoch_(\d+)(_early_stopping)?\.pth")
KEPT_EPOCHS = 2
PRUNE_EVERY_S = 2.0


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


def prune(directory: Path) -> None:
    """Delete the periodic checkpoints of all but the last epochs. A file gets such a name only when it is complete."""
    matches = [match for path in directory.glob("*.pth") if (match := PERIODIC.fullmatch(path.name))]
    outdated = sorted({int(match[1]) for match in matches if not match[2]})[:-KEPT_EPOCHS]
    for match in matches:
        if int(match[1]) in outdated:
            (directory / match[0]).unlink(missing_ok=True)


def delete_averaging_files(directory: Path) -> None:
    """Delete the weights that an earlier attempt kept for averaging. The program reads only those it wrote itself."""
    for path in directory.glob("avg_ckpt_*.pt"):
        path.unlink()


def keep_pruning(directory: Path) -> None:
    while True:
        time.sleep(PRUNE_EVERY_S)
        prune(directory)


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
    delete_averaging_files(chosen.checkpoint_dir)
    threading.Thread(target=keep_pruning, args=(chosen.checkpoint_dir,), daemon=True).start()
    runpy.run_module("app.training.train", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
