"""The paths of the UCI example and of the programs with which it is tested."""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

import pytest

EXAMPLE = Path(__file__).parents[3] / "examples" / "uci"
STOCKFISH = Path("/usr/games/stockfish")
FASTCHESS = os.environ.get("FASTCHESS") or shutil.which("fastchess") or ""
needs_fastchess = pytest.mark.skipif(not FASTCHESS, reason="put fastchess on the PATH, or set FASTCHESS to its path")


def read_tags(pgn: Path, name: str) -> list[str]:
    return re.findall(rf'^\[{name} "(.*)"\]$', pgn.read_text(), re.MULTILINE)
