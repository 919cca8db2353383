"""Shares the test environment's libraries with an installed node, because installing them takes a minute."""

from __future__ import annotations

import io
import json
import subprocess
import sys
import sysconfig
import zipfile
from pathlib import Path

from ringrift_cluster.fleet import wheel
from ringrift_cluster.fleet.libraries import read_wheel_requirements


def lend_libraries(node: Path) -> None:
    """Make the node installed in this directory use the test environment's libraries."""
    env = node / "env"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", env], check=True)
    # A release with other requirements runs pip, which is among the lent libraries and finds them installed.
    (env / "bin" / "pip").touch()
    (site,) = env.glob("lib/python3*/site-packages")
    (site / "tests.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")
    with zipfile.ZipFile(io.BytesIO(wheel.build_wheel_from_running_code().data)) as archive:
        (env / "installed.json").write_text(json.dumps({**read_wheel_requirements(archive), "extras": ""}))
