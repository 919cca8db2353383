"""Prompts for the stages of a project that has no `ringrift.toml`, and writes that file."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import click

from ringrift_cluster.projects import manifest, shell_commands
from ringrift_cluster.projects.manifest import BadProject
from ringrift_cluster.projects.manifest_copy import format_toml
from ringrift_cluster.projects.package_suggestion import DEFAULT_PACKAGES_FILE, find_packages_file

DEFAULT_SUMMARY_PATTERN = "(?P<wins>[0-9]+) won, (?P<losses>[0-9]+) lost, (?P<draws>[0-9]+) drawn"
#: For each stage, the prompt text and the kind of its output files.
QUESTIONS = {
    "initial": ("creates the first model, such as: python init.py --seed {seed} --out {out}/model.pt", "model"),
    "selfplay": (
        "runs self-play, such as: python play.py --model {model} --games {games} --seed {seed} --out {out}/games.jsonl",
        "games",
    ),
    "training": ("trains a model, such as: python train.py --games {inputs:games} --out {out}/model.pt", "model"),
    "evaluation": ("plays two models against each other, such as: python match.py {a} {b} --games {games}", ""),
}


def should_run_wizard(checkout: Path) -> bool:
    """Check whether a project has no stage definitions and standard input is a terminal."""
    try:
        manifest.load_project(checkout, "python")
    except BadProject:
        return not (checkout / manifest.FILE).exists() and checkout.is_dir() and sys.stdin.isatty()
    return False


def prompt_for_stages(checkout: Path) -> None:
    """Prompt for the game config, the four stage commands and the packages, asking again after invalid input."""
    click.echo(f"{checkout} has no {manifest.FILE}. Enter the command for each pipeline stage.", err=True)
    lines = [f"configs = [{format_toml(click.prompt('config name', default='hex8_2p', err=True))}]"]
    for stage in QUESTIONS:
        while True:
            table = _prompt_for_stage(stage)
            table["shell"] = shell_commands.needs_shell(table["run"])
            try:
                manifest.validate_stage_table(stage, table, checkout)
            except (BadProject, ValueError) as error:
                click.echo(f"{error}. Try again:", err=True)
            else:
                break
        rules = [
            ", ".join(f"{name} = {format_toml(value)}" for name, value in rule.items()) for rule in table["outputs"]
        ]
        lines += ["", f"[{stage}]"]
        if table["shell"]:
            lines.append("shell = true")
        lines += [f"{name} = {format_toml(table[name])}" for name in ("run", "summary") if table[name]]
        lines += [f"outputs = [{{ {rule} }}]" for rule in rules]
    lines += ["", *_prompt_for_build_table(checkout)]
    (checkout / manifest.FILE).write_text("\n".join([*lines, ""]))


def _prompt_for_build_table(checkout: Path) -> list[str]:
    """Return the lines of [build]. They are comments unless the user accepts a file that the project has."""
    packages_file = find_packages_file(checkout)
    table = ["[build]", f"packages = {format_toml(packages_file or DEFAULT_PACKAGES_FILE)}"]
    question = f"install the Python packages of {packages_file} on each node?"
    if packages_file and click.confirm(question, default=True, err=True):
        return table
    return [f"# {line}" for line in ("If your programs need Python packages, name the file that lists them:", *table)]


def _prompt_for_stage(stage: str) -> dict[str, Any]:
    """Prompt for one stage and return its TOML table."""
    description, kind = QUESTIONS[stage]
    run = click.prompt(f"the command that {description}\n", err=True)
    if not kind:
        summary = click.prompt(
            "regular expression that matches the printed match result", default=DEFAULT_SUMMARY_PATTERN, err=True
        )
        return {"run": run, "summary": summary, "outputs": []}
    rule = {"glob": click.prompt("glob pattern of the output files in {out}", default="*", err=True), "kind": kind}
    if kind != "games":
        return {"run": run, "summary": "", "outputs": [rule]}
    count_rule = click.prompt(
        "how to count the games: lines, rows:TABLE, npz:ARRAY, json:KEY, or a regular expression that matches the "
        "printed count, such as (?P<games>[0-9]+) games\n",
        default="lines",
        err=True,
    )
    if "(?P<" in count_rule:
        return {"run": run, "summary": count_rule, "outputs": [rule]}
    return {"run": run, "summary": "", "outputs": [rule | {"count": count_rule, "unit": "games"}]}
