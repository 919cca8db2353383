"""Reads the steps that the first voter of a new cluster prints."""

from __future__ import annotations

import re
import shlex
from dataclasses import dataclass, field

#: The place that stands for all followers.
FOLLOWER = "each follower"


@dataclass
class SetupStep:
    """Commands to run on each of `hosts`, or the first voter's file `source` to copy to them as `target`."""

    hosts: list[str]
    commands: list[str] = field(default_factory=list)
    source: str = ""
    target: str = ""


def read_setup_steps(output: str) -> list[SetupStep]:
    steps: list[SetupStep] = []
    for line in output.splitlines():
        if line.startswith("    "):
            steps[-1].commands.append(line.strip())
        elif place := re.fullmatch(r"  On (.+?)(, in another terminal)?:", line):
            steps.append(SetupStep([place[1]]))
        elif copy := re.fullmatch(r"  Copy (?:the secret file )?(.+) to (.+) as (.+)", line):
            steps.append(SetupStep(copy[2].split(" and "), source=shlex.split(copy[1])[0], target=copy[3]))
    return steps
