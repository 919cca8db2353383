"""Project checkouts: files, Git commands, and a minimal project with a program for each stage."""

from __future__ import annotations

import subprocess
from pathlib import Path


def git(folder: Path, *words: str) -> str:
    who = ["-c", "user.name=a", "-c", "user.email=a@b", "-c", "protocol.file.allow=always"]
    return subprocess.run(["git", *who, *words], cwd=folder, check=True, capture_output=True, text=True).stdout.strip()


def write(folder: Path, *paths: str, text: str = "x") -> None:
    for path in paths:
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)


PROGRAMS = {
    "init.py": "import sys; open(sys.argv[1], 'w').write('net')",
    "play.py": "import os, sys; assert open(sys.argv[1]).read(); open(sys.argv[2], 'w').write(f'{os.getpid()}\\n' * 3)",
    "pack.py": "import sys; open(sys.argv[2], 'w').write(open(sys.argv[1]).read())",
    "train.py": "import sys; assert sys.argv[1].endswith('.npz'); open(sys.argv[2], 'w').write('better net')",
    "match.py": "print('3 won, 1 lost')",
}
FILE = """
configs = ["hex8_2p"]
[initial]
run = "python init.py {out}/model.pt"
outputs = [{ glob = "*.pt", kind = "model" }]
[selfplay]
run = "python play.py {model} {out}/games.txt"
outputs = [{ glob = "*.txt", kind = "games", count = "lines", unit = "games" }]
params = { temperature = 0.5 }
[export]
run = "python pack.py {each:games} {out}/data.npz"
outputs = [{ glob = "*.npz", kind = "dataset" }]
[training]
run = "python train.py {data:.npz} {out}/model.pt"
outputs = [{ glob = "*.pt", kind = "model" }]
[evaluation]
run = "python match.py {a} {b}"
summary = "(?P<wins>[0-9]+) won, (?P<losses>[0-9]+) lost"
[loop.selfplay]
games_per_job = 3
"""
#: bad input, and the values that its error must name
BAD_CHANGES = [
    (("[export]", "[export]\nglob = 3"), "export glob"),
    (("[evaluation]", "[other]"), "[evaluation]"),
    (("[evaluation]", "[evalution]"), "[evalution] [evaluation]"),
    (("configs", "config"), "config configs"),
    (('configs = ["hex8_2p"]', ""), "configs"),
    (("[loop.selfplay]", "[loop.selfpaly]"), "selfpaly selfplay"),
    (("[loop.selfplay]", "[lop.selfplay]"), "[lop] selfplay"),
    (("params =", "parms ="), "parms params"),
    (("{each:games}", "{each:gmaes}"), "[export] {gmaes} games"),
    (("{data:.npz}", "{each:games}"), "[training] {games}"),
    (("{model}", "{model} {temprature}"), "{temprature} temperature"),
    (("(?P<losses>", "(?P<losses"), "[evaluation] summary"),
    (("py {a}", "py '{a}"), "[evaluation] run"),
    (("configs", "loop.selfplay.stock = 9\nconfigs"), "loop selfplay"),
    (('run = "python init.py {out}/model.pt"', ""), "[initial] run"),
    (('run = "python init.py {out}/model.pt"', 'template = "none"'), "none compare-models"),
    (('run = "python match.py {a} {b}"', 'template = "compare-models"\nnicer = 3'), "nicer"),
    (
        ('run = "python match.py {a} {b}"', 'template = "compare-models"\nparams = { temprature = 1 }'),
        "temprature temperature",
    ),
    (("[loop.selfplay]", "[loop.selfplay"), "ringrift.toml 19"),
]
