"""A workstation with podman, in the namespaces of isolate.sh."""

from __future__ import annotations

import os
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.external.containers.isolation import require_masked_sysctls
from tests.external.containers.terminal import ROOT, Terminal
from tests.support.selection import UNSUPPORTED

#: Containers and volumes belong to one run. The images that build_images.sh has cached are only read.
STORAGE_CONF = """
[storage]
driver = "overlay"
graphroot = "{home}/storage"
runroot = "/run/containers/{home.name}"
[storage.options]
additionalimagestores = ["{cache}/images"]
"""


@pytest.fixture(scope="module")
def terminal() -> Iterator[Terminal]:
    """Open a session that inherits no variable, so that its commands can reach only the runtimes of the test."""
    if os.environ.get("RUNTIME_TESTS_NETWORK") != "own":
        pytest.skip(f"{UNSUPPORTED}needs the namespaces that its make target creates")
    require_masked_sysctls()
    cache = Path(os.environ["RUNTIME_TESTS_CACHE"])
    home = Path(tempfile.mkdtemp(dir=os.environ["RUNTIME_TESTS_DIRECTORY"]))
    (home / "storage.conf").write_text(STORAGE_CONF.format(home=home, cache=cache))
    variables = {
        "PATH": f"{cache}/programs/bin:{Path(sys.executable).parent}:/usr/sbin:/usr/bin:/sbin:/bin",
        "PYTHONPATH": str(ROOT),
        "TMPDIR": str(home),
        "CONTAINERS_CONF": str(Path(__file__).with_name("containers.conf")),
        "CONTAINERS_STORAGE_CONF": str(home / "storage.conf"),
        "DOCKER_HOST": "unix:///run/podman.sock",
        "KUBECONFIG": str(home / "kubeconfig"),
    }
    session = Terminal(home, variables)
    yield session
    session.close()
