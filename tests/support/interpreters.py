"""Simulates interpreters of other Python versions."""

from __future__ import annotations

import shlex
import sys
from pathlib import Path

_REAL_PYTHON = shlex.quote(sys.executable)


def write_fake_python(path: Path, version: str) -> Path:
    """Write an interpreter that reports `version` to a program after `-c` or `-I -c`, and return its path.

    It runs any other command unchanged, and then leaves the file PATH.used.
    """
    pretend = f"import sys; sys.version, sys.version_info = '{version}.0', ({version.replace('.', ', ')}, 0)"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(
        f'#!/bin/sh\n[ "$1$2" = -I-c ] && shift\n[ "$1" = -c ] && exec {_REAL_PYTHON} -c "{pretend}; $2"\n'
        f': >"$0.used"\nexec {_REAL_PYTHON} "$@"\n'
    )
    path.chmod(0o755)
    return path
