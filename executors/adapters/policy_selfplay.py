"""Run self-play without search in a RingRift checkout. Equivalent to `engine_selfplay.py --engine policy-only`."""

from __future__ import annotations

import runpy
from pathlib import Path

if __name__ == "__main__":
    runpy.run_path(str(Path(__file__).with_name("engine_selfplay.py")), run_name="__main__")
