"""Observes and releases the sleeping programs of `program.sh`, without asking the cluster."""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from typing import NamedTuple

SCRIPT = Path(__file__).with_name("program.sh")
#: Each stage of a generation is one job, and no match follows a promotion.
PROJECT_FILE = r"""
configs = CONFIGS
[initial]
run = "sh program.sh initial {config} {work} {out} {seed}"
outputs = [{ glob = "model", kind = "model" }]
[selfplay]
run = "sh program.sh selfplay {config} {work} {out} {games} {model} {seed}"
outputs = [{ glob = "games", kind = "games", count = "lines", unit = "games" }]
[training]
run = "sh program.sh training {config} {work} {out} {init} STATE {each:games}"
outputs = [{ glob = "weights", kind = "weights" }]
[export]
after = "training"
run = "sh program.sh export {config} {work} {out} {weights}"
outputs = [{ glob = "model", kind = "model" }]
[evaluation]
run = "sh program.sh gating {config} {work} {a} {b} {games} {seed}"
summary = '(?P<wins>\d+) won, (?P<losses>\d+) lost, (?P<draws>\d+) drawn'
seats_a = 1
[loop.selfplay]
games_per_job = 100
job_ms = 0
stock = 1
ahead_games = 100
[loop.training]
games_between = 100
[loop.gate]
groups_per_job = 50
baselines = []
watch_games = 0
rating_games = 0
audit_permille = 0
"""


class Start(NamedTuple):
    """One start of a program."""

    at_s: float
    fifo: str
    machine: str
    stage: str
    config: str
    item: str


class Programs:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._released: set[Start] = set()
        folder.mkdir()
        (folder / "starts").touch()

    def list_starts(self, **fields: str) -> list[Start]:
        """Return the starts that have these values, oldest first."""
        rows = map(str.split, (self.folder / "starts").read_text().split("\n")[:-1])
        starts = (Start(float(at_s), *words) for at_s, *words in rows)
        return [start for start in starts if all(getattr(start, name) == value for name, value in fields.items())]

    def list_held(self, **fields: str) -> list[Start]:
        return [start for start in self.list_starts(**fields) if start not in self._released]

    def release(self, start: Start) -> None:
        """Let a program finish, if it still exists."""
        self._released.add(start)
        fifo = self.folder / start.fifo
        descriptor = os.open(fifo, os.O_RDWR)
        os.write(descriptor, b"\n")
        os.close(descriptor)


def write_project(folder: Path, configs: list[str], *, has_state: bool) -> None:
    folder.mkdir()
    shutil.copy(SCRIPT, folder)
    text = PROJECT_FILE.replace("CONFIGS", repr(configs)).replace("STATE", "{state}" if has_state else "none")
    (folder / "ringrift.toml").write_text(text)
