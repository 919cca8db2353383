"""Measures a GPU with the defaults of `train --gpu`: python -m tests.bench.gpu [PART...] [--baseline CHECKOUT]

All parts take about ten minutes, and need an otherwise idle machine. The parts after `run` use its last champion.
`mctx` needs the extra of that name, a CUDA build of JAX, and a game that pgx has under OpenSpiel's name.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from importlib import metadata
from pathlib import Path

import pynvml

from executors.machine.cgroups import count_usable_cores
from ringrift_cluster.config.settings_profiles import PipelineHyperparameters
from tests.bench.gpu.programs import Programs
from tests.bench.gpu.run import measure_run

PARTS = ("run", "training", "inference", "match", "selfplay", "mctx")
MCTX_BATCHES = (1_024, 4_096)


def measure_mctx(game: str, sizes: PipelineHyperparameters, own_moves_per_s: float | None) -> None:
    arguments = map(str, (game, sizes.channels, sizes.blocks, sizes.simulations, *MCTX_BATCHES))
    output = subprocess.check_output([sys.executable, "-P", Path(__file__).with_name("peer.py"), *arguments], text=True)
    for batch, moves_per_s, device in map(str.split, output.splitlines()):
        print(f"  {batch} games at a time on the {device}: {float(moves_per_s):,.0f} moves per second")
        if own_moves_per_s:
            print(f"    The built-in self-play has {own_moves_per_s / float(moves_per_s):.2f} times that rate.")


def parse_arguments(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.gpu", description=__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"default: {' '.join(PARTS)}")
    parser.add_argument("--game", default="othello", help="OpenSpiel's game string")
    parser.add_argument("--gpu", type=int, default=0, help="the index in nvidia-smi")
    parser.add_argument("--baseline", type=Path, help="a checkout to compare training and inference with")
    parser.add_argument("--minutes", type=float, default=6, help="the duration of the run")
    parser.add_argument("--port", type=int, default=18_870, help="the run's node uses this port and the next")
    parser.add_argument("--steps", type=int, default=1_000, help="the steps of training, a multiple of 20 from 40")
    parser.add_argument("--games", type=int, help="the games of each self-play job (default: those of a new config)")
    options = parser.parse_args(arguments)
    if unknown_parts := set(options.parts) - set(PARTS):
        parser.error(f"unknown parts {', '.join(sorted(unknown_parts))}; expected some of {', '.join(PARTS)}")
    if options.steps < 40 or options.steps % 20:
        parser.error(f"--steps is {options.steps}; expected a multiple of 20 from 40")
    if options.baseline and not (options.baseline / "executors").is_dir():
        parser.error(f"{options.baseline} has no directory executors; pass a checkout of this project")
    try:
        pynvml.nvmlInit()
        options.handle = pynvml.nvmlDeviceGetHandleByIndex(options.gpu)
    except pynvml.NVMLError as error:
        parser.error(f"cannot open the NVIDIA GPU {options.gpu} ({error}); run this on a machine with such a GPU")
    return options


def main(arguments: Sequence[str] | None = None) -> None:
    options = parse_arguments(arguments)
    parts = [part for part in PARTS if part in (options.parts or PARTS)]
    # A node gives each of these jobs one thread.
    os.environ |= {"CUDA_VISIBLE_DEVICES": pynvml.nvmlDeviceGetUUID(options.handle), "OMP_NUM_THREADS": "1"}
    machine = f"{pynvml.nvmlDeviceGetName(options.handle)}, {count_usable_cores()} cores"
    print(f"{options.game} on {machine}, torch {metadata.version('torch')}, Python {sys.version.split()[0]}")
    with tempfile.TemporaryDirectory(prefix="gpu-bench-") as name:
        folder, model, moves_per_s = Path(name), Path(name, "champion.pt"), None
        if "run" in parts:
            print("== run", flush=True)
            measure_run(options.game, options.gpu, 60 * options.minutes, options.port, folder, model)
            parts.remove("run")
        if not parts:
            return
        programs = Programs(options.game, options.gpu, folder, model, options.steps)
        for part in parts:
            print(f"== {part}", flush=True)
            match part:
                case "training":
                    programs.measure_training(options.baseline)
                case "inference":
                    programs.measure_inference(options.baseline)
                case "match":
                    programs.measure_match()
                case "selfplay":
                    moves_per_s = programs.measure_selfplay(options.games)
                case _:
                    measure_mctx(options.game, programs.sizes, moves_per_s)


if __name__ == "__main__":
    main()
