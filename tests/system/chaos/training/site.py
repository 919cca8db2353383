"""The cluster of the training scenario. Every wait on it also evaluates the oracle."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ringrift_cluster.client import Client
from tests.support.node_processes import TestCluster
from tests.support.preloaded import run_cli
from tests.support.waiting import wait_until
from tests.system.chaos.training import project
from tests.system.chaos.training.fast_node import FastNode
from tests.system.chaos.training.oracle import DiskOracle, Start, find_setbacks

CONFIG = "counter_2p"
WINDOW_GAMES = 3
STORAGE, TRAINER, PLAYER = "f1", "f2", "f3"
DEAD_AFTER_MS = 6_000
#: The exit code with which a node asks its supervisor for a restart, after it has found a new cluster ID.
EXIT_RESTART = 75
WAIT_S = 90.0


def _build_template(stage: str, *arguments: str, **fields: Any) -> dict[str, Any]:
    return {"argv": [sys.executable, "-I", "-S", project.__file__, stage, *arguments], **fields}


def _build_stage(template: str, node: str) -> dict[str, Any]:
    return {"template": template, "needs": {"peers": [node]}}


def _build_settings(folder: Path) -> dict[str, Any]:
    """Return the project, and settings with which retention deletes everything that it may within seconds."""
    model = {"glob": "model", "kind": "model"}
    games = {"glob": "games", "kind": "games", "count": "lines", "unit": "games"}
    summary = r"(?P<wins>\d+) won, (?P<losses>\d+) lost, (?P<draws>\d+) drawn"
    return {
        "timing": {
            "heartbeat_ms": 1_000,
            "suspect_after_ms": 3_000,
            "dead_after_ms": DEAD_AFTER_MS,
            "grace_ms": 5_000,
            # A lease outlasts a restart, so that the cluster accepts every state that reaches a disk.
            "lease_ms": {"default": 30_000},
            "backoff_ms": 100,
            "backoff_cap_ms": 500,
        },
        "limits": {"failures_before_hold": 1_000, "flaps_before_hold": 1_000},
        "artifacts": {"collect_ms": 500, "manifest_age_ms": 1_000},
        "retention": {"window_multiple": 2, "former_models": 2, "rejected_models": 0},
        "template/initial": _build_template("initial", "{out}", outputs=[model]),
        "template/selfplay": _build_template("selfplay", "{out}", outputs=[games]),
        "template/evaluation": _build_template("evaluation", "{a}", "{b}", "{games}", seats_a=1, summary=summary),
        "template/training": _build_template(
            "training", "{out}", "{state}", str(folder), state=True, outputs=[{**model, "partial": True}]
        ),
        f"config/{CONFIG}": {
            "initial": _build_stage("initial", PLAYER),
            "selfplay": {"stage": _build_stage("selfplay", PLAYER), "games_per_job": 1, "stock": 1, "ahead_games": 1},
            "training": {"stage": _build_stage("training", TRAINER), "games_between": 1, "window_games": WINDOW_GAMES},
            "gate": {
                "stage": _build_stage("evaluation", PLAYER),
                "baselines": [],
                "floor_games": 40,
                "watch_games": 0,
                "rating_games": 0,
                "audit_permille": 0,
            },
        },
    }


class Site:
    """Three voters, a storage node, a node that trains, and a node that plays games."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.cluster = TestCluster(folder, voters=3, followers=3)
        self.cluster.configure_nodes()
        self.nodes = self.cluster.nodes
        for name, node in self.nodes.items():
            # The log is outside the data directory, which the scenario may delete.
            self.nodes[name] = FastNode(**{**vars(node), "log_file": folder / f"{name}.log"})
        self.nodes[STORAGE].flags += ("--labels", "storage")
        self.oracle = DiskOracle(STORAGE, WINDOW_GAMES)
        self.disks: dict[str, dict[str, project.Record]] = {}
        #: The latest response to GET /status.
        self.status: dict[str, Any] = {}
        #: The violations so far, without repetitions.
        self.problems: dict[str, None] = {}
        self._taken_starts = 0

    def start(self) -> None:
        (self.folder / "verdicts").mkdir()
        (self.folder / "starts").touch()
        self.cluster.start_nodes()
        for name, value in _build_settings(self.folder).items():
            self.change_setting(name, value)

    def change_setting(self, name: str, value: Any) -> None:
        with self.connect() as client:
            client.change_setting(name, value)

    def connect(self) -> Client:
        return Client(self.cluster.leader().url)

    def run_command(self, *words: str) -> str:
        """Run `ringrift-node`, and return its stdout and stderr."""
        result = run_cli(*words)
        assert result.returncode == 0, f"`{' '.join(words)}` exited with {result.returncode}: {result.stderr}"
        return result.stdout + result.stderr

    @property
    def champion(self) -> str:
        return str(self.status.get("champions", {}).get(CONFIG, ""))

    def has_alert(self, kind: str) -> bool:
        return any(alert["kind"] == kind for alert in self.status["alarms"])

    def wait_for[T](self, condition: Callable[[], T | None], description: str) -> T:
        def observe_and_test() -> T | None:
            self._observe()
            return condition()

        return wait_until(observe_and_test, description, WAIT_S)

    def _observe(self) -> None:
        for node in self.nodes.values():
            if node.process is not None and node.process.poll() == EXIT_RESTART:
                node.start()
        self.status = self.cluster.leader().get("/status")
        self.disks = project.read_disks(self.folder)
        losses = self.oracle.find_losses(self.disks, self.champion)
        self.problems.update(dict.fromkeys([*find_setbacks(self.read_starts()), *losses]))

    def read_starts(self) -> list[Start]:
        *lines, _incomplete = (self.folder / "starts").read_text().split("\n")
        return [Start(**json.loads(line)) for line in lines]

    def has_new_start(self) -> bool:
        return len(self.read_starts()) > self._taken_starts

    def take_training_job(self) -> Start:
        """Wait for the next training job to start. It runs until `release` or a fault ends it."""
        self.wait_for(self.has_new_start, "a training job to start")
        starts = self.read_starts()
        self._taken_starts = len(starts)
        return starts[-1]

    def release(self, start: Start, verdict: str) -> None:
        """Let a training job end with a model that wins (`strong`) or loses (`weak`) its gating match."""
        draft = self.folder / "verdicts" / "draft"
        draft.write_text(verdict)
        draft.replace(draft.with_name(str(start.job)))

    def wait_for_result(self, start: Start) -> None:
        """Wait until the storage node has the state and the model of a training job."""

        def is_stored() -> bool:
            return {file.kind for file in self.disks[STORAGE].values() if file.job == start.job} == {"state", "model"}

        self.wait_for(is_stored, f"the storage node to have the result of training job {start.continued + 1}")

    def wait_for_promotion(self, start: Start) -> None:
        def is_champion() -> bool:
            return self.oracle.seen[self.champion].job == start.job

        self.wait_for(is_champion, f"the model of training job {start.continued + 1} to become the champion")

    def train(self, verdict: str, start: Start | None = None) -> None:
        """Complete a training job, by default the next one."""
        start = start or self.take_training_job()
        self.release(start, verdict)
        self.wait_for_result(start)
        if verdict == "strong":
            self.wait_for_promotion(start)

    def wait_for_replication(self) -> None:
        """Wait until the storage node has every needed file, so that any other disk may be destroyed."""
        self.wait_for(
            lambda: self.oracle.select_needed_files(self.champion).keys() <= self.disks[STORAGE].keys(),
            "the storage node to have every needed file",
        )

    def wait_for_deletion(self) -> None:
        """Wait until the storage node deletes a superseded state, which shows that retention is active."""
        states = {digest for digest, file in self.disks[STORAGE].items() if file.kind == "state"}
        self.train("strong")
        self.train("strong")
        self.wait_for(lambda: states - self.disks[STORAGE].keys(), "the storage node to delete a superseded state")
