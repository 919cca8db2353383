"""The operator's workstation, and every command that changes the cluster. Each procedure follows the manual."""

from __future__ import annotations

import json
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from tests.support.waiting import wait_until
from tests.system.unattended.machines import SYSTEM_PATH, Machine
from tests.system.unattended.record import SLEEPER, STARTER

TIMEOUT_S = 600
#: Each poll starts the command line, which takes CPU time from the nodes.
POLL_INTERVAL_S = 5


def format_target(machine: Machine) -> str:
    return f"{machine.name}=me@{machine.address}"


class Workstation:
    def __init__(self, home: Path) -> None:
        self.home = home
        self._variables = {"HOME": str(home), "PATH": f"{home}/venv/bin:{SYSTEM_PATH}", "LANG": "C.UTF-8", "USER": "me"}
        self._first_train: subprocess.Popen[bytes] | None = None

    def try_command(self, command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            shlex.split(command),
            cwd=self.home,
            env=self._variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
        )

    def run_command(self, command: str) -> None:
        print(f"$ {command}", flush=True)
        start_s = time.monotonic()
        result = self.try_command(command)
        print(f"{result.stdout}{result.stderr}# {time.monotonic() - start_s:.0f} s", flush=True)
        assert result.returncode == 0, f"`{command}` exited with code {result.returncode}"

    def query(self, words: str) -> Any:
        """Return the result of a command that changes nothing, or None if the command fails."""
        result = self.try_command(f"ringrift-node {words} --json")
        return None if result.returncode else json.loads(result.stdout)

    def install_release(self, wheel: Path) -> None:
        """Install a wheel. The libraries come from the test environment, because there is no package index."""
        environment = self.home / "venv"
        if not environment.exists():
            subprocess.run([sys.executable, "-m", "venv", "--without-pip", environment], check=True)
            (site_packages,) = environment.glob("lib/python3*/site-packages")
            (site_packages / "tests.pth").write_text(f"{sysconfig.get_path('purelib')}\n")
        self.run_command(f"python -m pip install --quiet --no-index --no-deps {shlex.quote(str(wheel))}")
        self.run_command("ringrift-node --version")

    def train_starter_project(self) -> tuple[str, ...]:
        """Leave `train` running, and return the champions after the first promotion of a trained model."""
        self.run_command(f"ringrift-node init {STARTER}")
        self._first_train = self._start_train(STARTER)

        def list_two_champions() -> tuple[str, ...]:
            periods = self.query("models list")["periods"]
            return tuple(period["model"] for period in periods) if len(periods) > 1 else ()

        return wait_until(list_two_champions, "a promotion", TIMEOUT_S, interval_s=POLL_INTERVAL_S)

    def upgrade_local_node(self, wheel: Path) -> None:
        self.run_command("ringrift-node cluster backup before-upgrade.backup --with-files")
        self.install_release(wheel)
        node_id = self.query("status")["node_id"]
        self.run_command(f"ringrift-node nodes restart {node_id}")
        version = wheel.name.split("-")[1]

        def is_upgraded() -> bool:
            status = self.query("status")
            return bool(status and status["ready"] and status["version"] == version)

        wait_until(is_upgraded, "the new release", TIMEOUT_S, interval_s=POLL_INTERVAL_S)
        self.run_command(f"ringrift-node cluster feature-level {SUPPORTED_FEATURE_LEVEL}")
        self.run_command("ringrift-node status")

    def create_fleet(self, voters: Sequence[Machine], workers: Sequence[Machine]) -> None:
        assert self._first_train is not None
        assert self._first_train.poll() is None, "`train` has exited during the upgrade"
        self.run_command(f"ringrift-node fleet create {' '.join(map(format_target, voters))} --carry-over")
        self._first_train.wait(TIMEOUT_S)
        self.run_command(f"ringrift-node fleet install {' '.join(map(format_target, workers))}")

    def train_sleeping_project(self) -> None:
        """Start the training, and close its terminal."""
        project = self.home / SLEEPER
        project.mkdir()
        shutil.copy(Path(__file__).with_name("sleeper.py"), project)
        shutil.copy(Path(__file__).with_name("sleeper.toml"), project / "ringrift.toml")
        train = self._start_train(SLEEPER)
        train.send_signal(signal.SIGHUP)
        train.wait(TIMEOUT_S)

    def replace_machine(self, lost: Machine, new: Machine, *, is_voter: bool) -> None:
        if is_voter:
            self.run_command(f"ringrift-node fleet replace-voter {lost.name} {format_target(new)}")
        else:
            self.run_command(f"ringrift-node fleet install {format_target(new)}")

        def is_dead() -> bool:
            view = self.query(f"nodes show {lost.name}")
            return bool(view and view["peer"]["status"] == "dead")

        wait_until(is_dead, f"{lost.name} to be dead", TIMEOUT_S, interval_s=POLL_INTERVAL_S)
        self.run_command(f"ringrift-node nodes retire {lost.name}")
        if any(machine["name"] == lost.name for machine in self.query("fleet list")["machines"]):
            self.run_command(f"ringrift-node fleet remove {lost.name}")

    def _start_train(self, directory: str) -> subprocess.Popen[bytes]:
        print(f"$ ringrift-node train {directory} &", flush=True)
        output = self.home / f"train-{directory}.log"
        with output.open("wb") as log:
            train = subprocess.Popen(
                ["env", "--default-signal=INT,HUP", "ringrift-node", "train", directory],
                cwd=self.home,
                env=self._variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        wait_until(lambda: train.poll() is not None or "Press Ctrl-C" in output.read_text(), "`train`", TIMEOUT_S)
        print(output.read_text(), end="", flush=True)
        assert train.poll() is None, f"`train {directory}` has exited"
        return train
