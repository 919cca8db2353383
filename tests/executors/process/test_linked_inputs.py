"""Root cannot write to linked inputs, and keeps its other powers where it may mount."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from executors.process.linked_inputs import LINKED_INPUTS_FILE

pytestmark = [
    pytest.mark.system,
    pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="needs root on Linux"),
]

PROGRAM = """
import os, sys
from executors.process import linked_inputs
linked_inputs.MAX_MOUNTS = int(sys.argv[2])
linked_inputs.protect_linked_inputs(sys.argv[1])
os.chdir(sys.argv[1])
os.system("echo written | tee link new read-only")
"""


@pytest.mark.parametrize("max_mounts", [0, 1])
def test_root_loses_its_capability_only_without_mounts(tmp_path: Path, max_mounts: int) -> None:
    if max_mounts and subprocess.run(["/bin/sh", "-c", "unshare --mount true"], check=False).returncode:
        pytest.skip("needs mount namespaces")
    for name in ("link", "read-only"):
        (tmp_path / name).touch(0o444)
    (tmp_path / LINKED_INPUTS_FILE).write_text(json.dumps(["link"]))
    subprocess.run([sys.executable, "-c", PROGRAM, str(tmp_path), str(max_mounts)], check=True)
    written = {path.name for path in tmp_path.iterdir() if path.read_text() == "written\n"}
    assert written == ({"new", "read-only"} if max_mounts else {"new"})
    assert str(tmp_path) not in Path("/proc/self/mounts").read_text()
