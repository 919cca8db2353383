"""Runs each bundled job template once, with a small workload, against a checkout and its Python interpreter.

Later templates use the outputs of earlier ones. Prints one result line per template. The exit code is the number of
failures.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from msgspec.structs import replace

from executors.agent.interactive.trial import Trial
from executors.types import Report
from ringrift_cluster.projects import manifest

#: Template, parameters and inputs. Each input name maps to the producing template and the artifact kind.
RUNS: tuple[tuple[str, dict[str, str], dict[str, tuple[str, str]]], ...] = (
    ("soak-selfplay", {"games": "{games}", "engine": "random-only"}, {}),
    ("export-dataset", {}, {"games-0": ("soak-selfplay", "games")}),
    ("train", {"epochs": "1", "batch": "64"}, {"data": ("export-dataset", "dataset")}),
    ("initial-model", {"games": "4"}, {}),
    ("compare-models", {"games": "2"}, {"a": ("train", "model"), "b": ("initial-model", "model")}),
    ("policy-gauntlet", {"games": "2"}, {"model": ("train", "model")}),
    ("baseline-gauntlet", {"games": "1"}, {"model": ("train", "model")}),
    ("policy-selfplay", {"games": "1"}, {"model": ("train", "model")}),
    ("engine-selfplay", {"games": "1", "engine": "nn-descent", "think_ms": "20"}, {"model": ("train", "model")}),
    ("gumbel-selfplay", {"games": "1", "budget": "10", "tree_search": "--no-gpu-tree"}, {"model": ("train", "model")}),
    ("hybrid-selfplay", {"games": "1", "budget": "10"}, {"model": ("train", "model")}),
    ("multigame-gumbel", {"games": "1", "batch": "1", "budget": "10"}, {"model": ("train", "model")}),
    ("selfplay-runner", {"games": "1"}, {}),
    ("gpu-selfplay", {"games": "{games}", "batch": "64"}, {}),
    ("jsonl-to-npz", {}, {"games_jsonl": ("gpu-selfplay", "games")}),
    ("gpu-cmaes", {"generations": "1", "population": "2", "games": "1"}, {}),
    ("tier-tournament", {"tiers": "D1,D2", "games": "1"}, {}),
    ("elo-tournament", {"games": "1"}, {}),
)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("checkout", type=Path)
    parser.add_argument("python", type=Path)
    parser.add_argument("--config", default="square8_2p")
    parser.add_argument("--games", default="8", help="of the games that are exported")
    parser.add_argument("--only", default="", help="templates, separated by commas; what they need runs as well")
    parser.add_argument("--limit-s", type=float, default=900, help="for one template")
    chosen = parser.parse_args()
    found = manifest.load_project(chosen.checkout.absolute(), str(chosen.python.absolute()))
    made: dict[tuple[str, str], Path] = {}
    failures = 0
    place = Path(tempfile.mkdtemp(prefix="ringrift-scripts-"))
    for name, params, needed in wanted(chosen.only):
        if missing := [maker for maker in needed.values() if maker not in made]:
            print(f"{name:<18} not run: {missing[0][0]} made no {missing[0][1]}", flush=True)
            failures += 1
            continue
        template = replace(
            manifest.bind_template_to_checkout(
                manifest.load_builtin_template(name), found.checkout, str(chosen.python.absolute())
            ),
            nice=19,
        )
        params = {k: v.format(games=chosen.games) for k, v in params.items()} | {"seed": "1"}
        inputs = {k: made[maker] for k, maker in needed.items()}
        trial = Trial(place / name, template, params, inputs, config=chosen.config)
        report = trial.run(stop_after_s=chosen.limit_s)
        made |= {(name, output.kind): trial.folder.out / output.path for output in reversed(report.outputs)}
        failures += report.verdict != "completed"
        print(f"{name:<18} {line_of(report)}", flush=True)
    print(f"{failures} failed; files and logs are in {place}")
    return min(failures, 100)


def wanted(only: str) -> Iterator[tuple[str, dict[str, str], dict[str, tuple[str, str]]]]:
    """Yield the selected runs and the runs that produce their inputs."""
    names = set(only.split(",")) if only else {name for name, *_ in RUNS}
    for name, _, needed in reversed(RUNS):
        if name in names:
            names |= {maker for maker, _ in needed.values()}
    return (run for run in RUNS if run[0] in names)


def line_of(report: Report) -> str:
    said = report.error.replace("\n", " | ")[:300] if report.error else f"{report.counts} {report.metrics}"
    return f"{report.verdict:<10} {report.seconds:5.0f} s  {said}"


if __name__ == "__main__":
    sys.exit(main())
