"""The operator's workstation, whose command line has the release of the fleet's newest machines."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys

from tests.system.real_fleet.fleet import Fleet

TIMEOUT_S = 600


class Workstation:
    def __init__(self, fleet: Fleet) -> None:
        self._cluster = fleet.cluster

    def try_command(self, *words: str) -> subprocess.CompletedProcess[str]:
        voters = self._cluster.voter_nodes
        variables = {
            "PYTHONPATH": str(self._cluster.image),
            "RINGRIFT_API": ",".join(voter.url for voter in voters),
            "RINGRIFT_AUTH_TOKEN": voters[0].token,
            "RINGRIFT_TLS_CA": str(self._cluster.folder / "ca.crt"),
        }
        return subprocess.run(
            [sys.executable, "-P", "-m", "ringrift_cluster", *words],
            env=os.environ | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
        )

    def run_command(self, *words: str) -> None:
        result = self.try_command(*words)
        print(f"$ ringrift-node {shlex.join(words)}\n{result.stdout}{result.stderr}", end="", flush=True)
        assert result.returncode == 0, f"`{shlex.join(words)}` exited with code {result.returncode}"
