"""Compares training in bfloat16 and in float32, with CPU kernels: python -m tests.bench.mixed_precision

A small network first plays a few generations of Othello. For each seed, both precisions then train the same new
network on the same batches of those games, and the two models play each other.
"""

from __future__ import annotations

import argparse
import contextlib
import io
import json
import tempfile
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType
from typing import Any

from executors.workloads import evaluation, init, selfplay, training
from executors.workloads.contract import StopSignal
from tests.support.mixed_precision import train_in_bfloat16

GENERATIONS = 4
#: The settings of a config on GPUs.
RECIPE = ("--learning-rate=0.002", "--value-weight=1", "--policy-temperature=2")


def run_program(program: ModuleType, job_dir: Path, *arguments: str) -> Any:
    common = ["--config=othello", "--openspiel=othello", "--device=cpu", f"--job-dir={job_dir}"]
    with contextlib.redirect_stdout(io.StringIO()):
        program.main([*common, *arguments], StopSignal())
    return json.loads((job_dir / "result.json").read_bytes())


def play_generations(folder: Path, games: int) -> list[str]:
    """Return the trainer's arguments for the games of all generations but the first."""
    model = folder / "player/out/model.pt"
    run_program(init, folder / "player", "--channels=24", "--blocks=2", "--architecture=2")
    data = []
    for number in range(GENERATIONS):
        job_dir = folder / f"games-{number}"
        search = "--simulations=8", "--considered=4", "--score-span=8", "--opening-plies=8"
        run_program(selfplay, job_dir, f"--model={model}", f"--games={games}", f"--seed={number}", *search)
        data = [*(data if number > 1 else []), *(f"--data={path}" for path in job_dir.glob("out/*.npz"))]
        run_program(training, folder / "player", f"--init={model}", *data, f"--steps={games}", "--batch-size=64")
    return data


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    defaults = {
        "seeds": 3,
        "games": 1_000,
        "steps": 1_000,
        "batch-size": 256,
        "channels": 32,
        "blocks": 8,
        "pairs": 200,
    }
    for name, default in defaults.items():
        parser.add_argument(f"--{name}", type=int, default=default)
    options = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory(prefix="precision-") as name:
        folder = Path(name)
        data = play_generations(folder, options.games)
        sizes = f"--channels={options.channels}", f"--blocks={options.blocks}", "--architecture=2"
        schedule = f"--steps={options.steps}", f"--batch-size={options.batch_size}", f"--init={folder}/new/out/model.pt"
        for seed in range(options.seeds):
            run_program(init, folder / "new", *sizes, f"--seed={seed}")
            models = []
            for precision, use_precision in (("bfloat16", train_in_bfloat16), ("float32", contextlib.nullcontext)):
                job_dir = folder / f"{seed}-{precision}"
                with use_precision():
                    metrics = run_program(training, job_dir, *data, *schedule, *RECIPE, f"--seed={seed}")["metrics"]
                losses = {name: value for name, value in metrics.items() if name.startswith(("validation", "constant"))}
                print(f"seed {seed}, {precision}: {losses}", flush=True)
                models.append(job_dir / "out/model.pt")
            match = f"--a={models[0]}", f"--b={models[1]}", f"--groups={options.pairs}", "--simulations=8"
            result = run_program(evaluation, folder / "match", *match, f"--seed={seed}")
            print(f"seed {seed}: bfloat16 scores {result['metrics']['score']} in {result['counts']['games']} games")


if __name__ == "__main__":
    main()
