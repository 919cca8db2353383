"""A project whose programs sleep, write files and record their own times."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import NamedTuple

from tests.system.real_fleet.wide_area import SCALE

STAGES = r"""
[initial]
run = "bash program.sh initial {out} {seed}"
outputs = [{ glob = "model", kind = "model" }]
[selfplay]
run = "bash program.sh selfplay {out} {games} {model} {seed}"
env = { API_KEY = "a value that each worker reads from a voter" }
outputs = [{ glob = "games", kind = "games", count = "lines", unit = "games" }]
summary = '(?P<moves>\d+) moves, (?P<draws>\d+) drawn, wins by seat (?P<wins_seat_1>\d+):(?P<wins_seat_2>\d+)'
[training]
run = "bash program.sh training {out} {state} {each:games}"
outputs = [{ glob = "model", kind = "model" }]
progress = 'part (?P<parts>\d+) of (?P<parts_total>\d+)'
[evaluation]
run = "bash program.sh match {a} {b} {games} {seed}"
summary = '(?P<wins>\d+) won, (?P<losses>\d+) lost, (?P<draws>\d+) drawn'
seats_a = 1
"""
#: The initial sizes are those of the starter project.
AUTOMATIC_SIZES = """\
[loop.selfplay]
games_per_job = 200
job_ms = 0
ahead_games = 800
[loop.training]
games_between = 400
window_games = 2000
fixed_sizes = []
"""
#: Automatic generations lengthen as a config ages, which would hide the effect of a fault on their rate.
FIXED_SIZES = """\
[loop.selfplay]
games_per_job = 500
job_ms = 0
ahead_games = 20000
[loop.training]
games_between = 3000
window_games = 20000
fixed_sizes = ["games_per_job", "ahead_games", "games_between", "window_games"]
"""


class Workload(NamedTuple):
    """The variables of `program.sh`."""

    #: The start-up of self-play and of matches.
    start_ms: int = 10_000
    game_ms: int = 300
    training_ms: int = 60_000
    model_bytes: int = 50_000_000 // SCALE
    state_bytes: int = 125_000_000 // SCALE
    game_bytes: int = 10_000 // SCALE
    #: Each program records this number, which shows whether an edit of the project has reached its worker.
    version: int = 1


def write_variables(project: Path, workload: Workload) -> None:
    (project / "workload.sh").write_text("".join(f"{name}={value}\n" for name, value in workload._asdict().items()))


def write_project(
    folder: Path, workload: Workload, config_count: int, sizes: str, *, has_gpus: bool = False, game: str = "game"
) -> None:
    folder.mkdir()
    shutil.copy(Path(__file__).with_name("program.sh"), folder)
    write_variables(folder, workload)
    configs = [f"{game}-{number + 1}" for number in range(config_count)]
    stages = STAGES.replace("\nrun = ", "\nneeds = { gpus = 1 }\nrun = ") if has_gpus else STAGES
    (folder / "ringrift.toml").write_text(f"configs = {configs}{stages}{sizes}")
