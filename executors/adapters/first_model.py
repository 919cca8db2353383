"""Create the initial model for a RingRift checkout: play a few games, export them, and train briefly.

    first_model.py MODEL --board-type BOARD --num-players N --seed S [--games 20] [--engine random-only]
        [--encoder v2] [--options="extra training options"] [training options]

The three scripts run in one process so that torch is imported only once.
"""

from __future__ import annotations

import argparse
import runpy
import sys
from collections.abc import Callable
from typing import Any


def main() -> None:
    parser = argparse.ArgumentParser(allow_abbrev=False, add_help=False)
    parser.add_argument("model")
    parser.add_argument("--board-type", required=True)
    parser.add_argument("--num-players", required=True)
    parser.add_argument("--seed", required=True)
    parser.add_argument("--games", default="20")
    parser.add_argument("--engine", default="random-only")
    parser.add_argument("--encoder", default="v2")
    parser.add_argument("--options", default="")
    args, script_args = parser.parse_known_args()
    board_args = ["--board-type", args.board_type, "--num-players", args.num_players]

    def run(start: Callable[..., Any], program: str, *options: str) -> None:
        sys.argv = [program, *board_args, *options]
        start(program, run_name="__main__")

    if "--help" in script_args:
        parser.print_help()
        run(runpy.run_module, "app.training.train", "--help")
        return

    selfplay_args = ["--num-games", args.games, "--engine-mode", args.engine, "--seed", args.seed]
    selfplay_args += ["--log-jsonl", "first.jsonl", "--record-db", "first.db"]
    run(runpy.run_path, "scripts/run_self_play_soak.py", *selfplay_args)
    export_args = [
        "--encoder-version",
        args.encoder,
        "--single-threaded",
        "--allow-noncanonical",
        "--allow-pending-gate",
    ]
    try:
        run(
            runpy.run_path,
            "scripts/export_replay_dataset.py",
            "--db",
            "first.db",
            "--output",
            "first.npz",
            *export_args,
        )
    except SystemExit as end:
        if end.code:
            raise
    path_args = ["--data-path", "first.npz", "--save-path", args.model, "--checkpoint-dir", "first"]
    training_args = ["--seed", args.seed, "--allow-stale-data", *args.options.split(), *script_args]
    run(runpy.run_module, "app.training.train", *path_args, *training_args)


if __name__ == "__main__":
    main()
