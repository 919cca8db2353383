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

    def _build_command(self, words: tuple[str, ...]) -> list[str]:
        python = self._cluster.image.python if self._cluster.image else sys.executable
        return [python, "-m", "ringrift_cluster", *words]

    def _build_environment(self) -> dict[str, str]:
        voters = self._cluster.voter_nodes
        release = self._cluster.image.build_environment() if self._cluster.image else {}
        return {
            **os.environ,
            **release,
            "RINGRIFT_API": ",".join(voter.url for voter in voters),
            "RINGRIFT_AUTH_TOKEN": voters[0].token,
            "RINGRIFT_TLS_CA": str(self._cluster.folder / "ca.crt"),
        }

    def start_command(self, log_name: str, *words: str) -> subprocess.Popen[bytes]:
        """Start a command as in another terminal. Its output is kept with the nodes' logs."""
        with (self._cluster.folder / f"{log_name}.log").open("ab") as log:
            return subprocess.Popen(
                self._build_command(words),
                env=self._build_environment(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def try_command(self, *words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            self._build_command(words),
            env=self._build_environment(),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
        )

    def run_command(self, *words: str) -> None:
        result = self.try_command(*words)
        print(f"$ ringrift-node {shlex.join(words)}\n{result.stdout}{result.stderr}", end="", flush=True)
        assert result.returncode == 0, f"`{shlex.join(words)}` exited with code {result.returncode}"
