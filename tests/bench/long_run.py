"""Measures strength against training time in one long run of `ringrift-node train` with the default settings.

    python -m tests.bench.long_run GAME DIR [--minutes 5 20 60 180] [--level N] [--chart FILE]

Minutes are the CPU time of the command, its node and all jobs. The champion after each time plays 200 games against the
previous champion, and 100 games against GRhino or GNU Go, with 64 simulations. DIR keeps the run, its champions and the
results, so the same command continues after an interruption.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import json
import math
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

import httpx

from executors.workloads import games
from tests.bench import gtp_opponents
from tests.bench.gtp_opponents import MatchResult
from tests.bench.openspiel import measure_process_tree_cpu_s, searching_player
from tests.bench.openspiel_strength import play_models

COMMAND = (sys.executable, "-m", "ringrift_cluster")
POLL_S = 2
ENGINE_GAMES = 100


def get_champion_path(directory: Path, minutes: float) -> Path:
    return directory / f"after-{minutes:g}-minutes.pt"


def read_config_row(champion: Path) -> dict:
    """Return the config's row of the overview at the time when a champion was saved."""
    return json.loads(champion.with_suffix(".json").read_text())


def save_champion(url: str, path: Path) -> None:
    rows = httpx.get(f"{url}/overview", timeout=60).raise_for_status().json()["configs"]
    (row,) = [row for row in rows if not row["parent"]]  # A growth attempt is a branch.
    path.with_suffix(".json").write_text(json.dumps(row))
    subprocess.run([*COMMAND, "models", "get", row["config"], "--out", str(path), "--api", url], check=True)


def train_missing_champions(rules: str, directory: Path, times: Sequence[float], port: int, slots: int) -> None:
    missing_times = [minutes for minutes in times if not get_champion_path(directory, minutes).exists()]
    if not missing_times:
        return
    clock = directory / "cpu-seconds"
    earlier_s = used_s = float(clock.read_text()) if clock.exists() else 0
    if used_s >= 60 * missing_times[0]:
        sys.exit(f"The run in {directory} is past {missing_times[0]:g} minutes; omit that time or use a new directory.")
    settings = {"DATA_DIR": directory / "data", "PORT": port, "CPU_SLOTS": slots}
    environment = os.environ | {f"RINGRIFT_{name}": str(value) for name, value in settings.items()}
    # In its own session, `train` receives Ctrl-C only once. A second signal would end it without pausing.
    with subprocess.Popen([*COMMAND, "train", rules], env=environment, start_new_session=True) as training:
        try:
            for minutes in missing_times:
                while used_s < 60 * minutes:
                    clock.write_text(str(used_s))
                    time.sleep(POLL_S)  # The cluster trains in real time.
                    if training.poll() is not None:
                        sys.exit(f"`train` exited with status {training.returncode}; see its output above.")
                    used_s = max(used_s, earlier_s + measure_process_tree_cpu_s(training.pid))
                save_champion(f"http://127.0.0.1:{port}", get_champion_path(directory, minutes))
        finally:
            training.send_signal(signal.SIGINT)
            training.wait()


def play_or_load_match(champion: Path, opponent: str, play_match: Callable[[], MatchResult]) -> MatchResult:
    path = champion.with_name(f"{champion.stem} against {opponent}.json")
    if not path.exists():
        path.write_text(json.dumps(play_match().pairs))
    result = MatchResult(opponent, tuple(map(tuple, json.loads(path.read_text()))), Counter())
    print(f"RESULT {champion.stem}, {read_config_row(champion)['games']:,} games, against {opponent}: {result}")
    return result


def convert_score_to_elo(score: float) -> float:
    bounded_score = min(max(score, 0.001), 0.999)
    return 400 * math.log10(bounded_score / (1 - bounded_score))


def draw_chart(title: str, game_counts: dict[float, int], results: Sequence[MatchResult], path: Path) -> None:
    """Plot the sum of the gains between consecutive champions, with its 95% interval."""
    from matplotlib.figure import Figure

    elos, margins = [0.0], [0.0]
    for result in results:
        low_elo, high_elo = map(convert_score_to_elo, result.interval)
        elos.append(elos[-1] + convert_score_to_elo(result.score))
        margins.append(math.hypot(margins[-1], (high_elo - low_elo) / 2))
    figure = Figure(figsize=(7, 3.6), layout="constrained")
    axes = figure.subplots()
    axes.errorbar(list(game_counts), elos, margins, marker="o", capsize=4)
    axes.set_xscale("log")
    axes.set_xticks(list(game_counts), [f"{minutes:g}\n{count:,} games" for minutes, count in game_counts.items()])
    axes.minorticks_off()
    axes.set(xlabel="CPU minutes of training", ylabel="Elo gain, with its 95% interval", title=title)
    axes.grid(alpha=0.3)
    figure.savefig(path, dpi=130)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("game", help="such as othello or go(board_size=7)")
    parser.add_argument("directory", type=Path, metavar="DIR")
    parser.add_argument("--minutes", type=float, nargs="+", default=[5, 20, 60, 180])
    parser.add_argument("--level", type=int, help="the level of the outside engine (default: its own default)")
    parser.add_argument("--slots", type=int, default=1, help="the number of concurrent jobs")
    parser.add_argument("--port", type=int, default=18770)
    parser.add_argument("--chart", type=Path, metavar="FILE", help="write a chart to this PNG file")
    parser.add_argument("--title", default="", help="the title of the chart, which should name the processor")
    args = parser.parse_args()
    directory, times = args.directory.resolve(), sorted(set(args.minutes))
    directory.mkdir(parents=True, exist_ok=True)
    train_missing_champions(args.game, directory, times, args.port, args.slots)
    champions = {minutes: get_champion_path(directory, minutes) for minutes in times}
    game = games.load(read_config_row(champions[times[0]])["config"], args.game)
    results = [
        play_or_load_match(later, earlier.stem, partial(play_models, game, later, earlier))
        for earlier, later in itertools.pairwise(champions.values())
    ]
    if engine := gtp_opponents.find_opponent(game):
        level = args.level or engine.default_level
        for champion in champions.values():
            player = searching_player(game, champion)
            play_match = partial(gtp_opponents.play_match, game, player, level, ENGINE_GAMES)
            play_or_load_match(champion, f"{engine.name} level {level}", play_match)
    if args.chart:
        game_counts = {minutes: read_config_row(champion)["games"] for minutes, champion in champions.items()}
        draw_chart(args.title, game_counts, results, args.chart)


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):
        main()
