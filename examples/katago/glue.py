"""Connects KataGo's shuffler and `katago match` to the stages in ringrift.toml."""

import json
import re
import subprocess
import sys
from pathlib import Path

import numpy

stage, *args = sys.argv[1:]
if stage == "shuffle":  # KataGo's window and token bucket also count the rows that have left the cluster's window.
    files, total, out = Path(args[0]).read_text().splitlines(), int(args[1]), Path(args[2])
    older_rows = max(total - sum(len(numpy.load(file)["globalTargetsNC"]) for file in files), 0)
    out.mkdir()
    options = ["-add-to-data-rows", str(older_rows), "-out-dir", out / "train", *args[3:]]
    subprocess.run([sys.executable, "shuffle.py", Path(files[0]).parent, *options], check=True)
    first, last = json.loads((out / "train.json").read_text())["range"]
    (out / "train.json").write_text(json.dumps({"range": [first + total - last, total]}))
elif stage == "match":  # `katago match` prints no score, so the results come from its SGF files.
    a, b = ("/dev/null" if p == "random" or Path(p, "random").exists() else f"{p}/model.bin.gz" for p in args[:2])
    bots = f"numBots=2,botName0=a,botName1=b,nnModelFile0={a},nnModelFile1={b},{args[3]}"
    options = ["-config", "gatekeeper.cfg", "-sgf-output-dir", args[2], "-override-config", bots]
    subprocess.run(["katago", "match", *options], check=True)
    games = [game for file in Path(args[2]).glob("*.sgfs") for game in file.read_text().splitlines()]
    winners = [re.search(rf"P{won[1]}\[(.)\]", game)[1] for game in games if (won := re.search(r"RE\[([BW])\+", game))]
    print(f"{winners.count('a')} won, {winners.count('b')} lost, {len(games) - len(winners)} drawn")
