"""Asks for the stages of a project that nobody has described, and writes them down as its `ringrift.toml`."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import click

from ringrift_cluster.projects import manifest
from ringrift_cluster.projects.manifest import BadProject

WINS = "(?P<wins>[0-9]+) won, (?P<losses>[0-9]+) lost, (?P<draws>[0-9]+) drawn"
#: of each stage: what it does, and the kind of the files it leaves
QUESTIONS = {
    "initial": ("makes the first model, such as: python init.py --seed {seed} --out {out}/model.pt", "model"),
    "selfplay": (
        "plays, such as: python play.py --model {model} --games {games} --seed {seed} --out {out}/games.jsonl",
        "games",
    ),
    "training": ("trains, such as: python train.py --games {inputs:games} --out {out}/model.pt", "model"),
    "evaluation": ("lets two models play, such as: python match.py {a} {b} --games {games}", ""),
}


def is_needed(checkout: Path) -> bool:
    """Whether nothing says what the programs are, and somebody is there to ask."""
    try:
        manifest.find(checkout, "python")
    except BadProject:
        return not (checkout / manifest.FILE).exists() and checkout.is_dir() and sys.stdin.isatty()
    return False


def for_stages(checkout: Path) -> None:
    """Ask for the config and the four programs. What cannot be used is asked again."""
    click.echo(f"{checkout} has no {manifest.FILE}. Which programs does the loop run there?", err=True)
    lines = [f"configs = [{_text(click.prompt('the game config', default='hex8_2p', err=True))}]"]
    for stage in QUESTIONS:
        while True:
            table = _asked(stage)
            try:
                manifest.check(stage, table, checkout)
            except (BadProject, ValueError) as error:
                click.echo(f"{error}. Once more:", err=True)
                continue
            break
        rules = [", ".join(f"{name} = {_text(value)}" for name, value in rule.items()) for rule in table["outputs"]]
        lines += ["", f"[{stage}]", *(f"{name} = {_text(table[name])}" for name in ("run", "summary") if table[name])]
        lines += [f"outputs = [{{ {rule} }}]" for rule in rules]
    (checkout / manifest.FILE).write_text("\n".join([*lines, ""]))


def _asked(stage: str) -> dict[str, Any]:
    """The table of a stage, from the answers of a person."""
    does, kind = QUESTIONS[stage]
    run = click.prompt(f"the command that {does}\n", err=True)
    if not kind:
        said = click.prompt("how it prints the result, as a pattern", default=WINS, err=True)
        return {"run": run, "summary": said, "outputs": []}
    rule = {"glob": click.prompt("the files it leaves in {out}", default="*", err=True), "kind": kind}
    if kind != "games":
        return {"run": run, "summary": "", "outputs": [rule]}
    how = click.prompt(
        "how its games are counted: lines, rows:TABLE, npz:ARRAY, json:KEY, or how it prints them, such as "
        "(?P<games>[0-9]+) games\n",
        default="lines",
        err=True,
    )
    if "(?P<" in how:
        return {"run": run, "summary": how, "outputs": [rule]}
    return {"run": run, "summary": "", "outputs": [rule | {"count": how, "unit": "games"}]}


def _text(value: str) -> str:
    """A text of TOML, whose escapes are those of JSON."""
    return json.dumps(value, ensure_ascii=False)
