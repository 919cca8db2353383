"""The manual's way to stop background processes leaves the exit code of a script alone."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

MANUAL = Path(__file__).parents[2] / "docs" / "reference" / "job-templates.md"


@pytest.mark.parametrize(("script", "code"), [("sleep 5 &", 0), ("true & wait", 0), ("exit 3", 3)])
def test_the_recommended_trap_keeps_the_exit_code(script: str, code: int) -> None:
    (trap,) = set(re.findall(r"`(trap 'kill \$[^`]*)`", MANUAL.read_text(encoding="utf-8")))
    command = ["bash", "-eo", "pipefail", "-c", f"{trap}; {script}"]
    assert subprocess.run(command, check=False, stdout=subprocess.DEVNULL).returncode == code
