"""Reads the steps that `serve` prints when it refuses a voter's network settings."""

from __future__ import annotations

import re
import shlex
from dataclasses import dataclass, field

#: The place that stands for all followers.
FOLLOWER = "each follower"


@dataclass
class SetupStep:
    """Commands to run on each of `hosts`, or files to copy to them from `source`."""

    hosts: list[str]
    commands: list[str] = field(default_factory=list)
    source: str = ""
    files: list[str] = field(default_factory=list)


def read_setup_variants(message: str) -> list[list[SetupStep]]:
    """Return the steps of each variant. Steps that a person has to interpret are left out."""
    variants = [_read_steps(section) for section in message.split("\n\n")[1:]]
    return [steps for steps in variants if steps]


def _read_steps(section: str) -> list[SetupStep]:
    steps: list[SetupStep] = []
    for line in section.splitlines():
        if line.startswith("    "):
            steps[-1].commands.append(line.strip())
        elif place := re.fullmatch(r"  On (.+?)(, in another terminal.*)?:", line):
            steps.append(SetupStep(re.split(", | and ", place[1])))
        elif copy := re.fullmatch(r"  Copy from (.+?) to (.+?): (.+)", line):
            steps.append(SetupStep(re.split(", | and ", copy[2]), source=copy[1], files=shlex.split(copy[3])))
    return steps
