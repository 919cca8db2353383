"""The libraries of these tests for a node that is installed: to install them takes a minute."""

from __future__ import annotations

import io
import json
import subprocess
import sys
import sysconfig
import zipfile
from pathlib import Path

from ringrift_cluster.fleet import wheel
from ringrift_cluster.fleet.libraries import describe_requirements


def lend_libraries(node: Path) -> None:
    """Have the node in a directory use them."""
    env = node / "env"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", env], check=True)
    (site,) = env.glob("lib/python3*/site-packages")
    (site / "tests.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")
    with zipfile.ZipFile(io.BytesIO(wheel.of_this_code().data)) as archive:
        (env / "installed.json").write_text(json.dumps({**describe_requirements(archive), "extras": ""}))
