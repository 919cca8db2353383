"""A cluster whose pipeline jobs take chosen times on chosen nodes."""

from __future__ import annotations

from typing import Any

from msgspec.structs import asdict, replace

from statemachine.accounting import speeds
from statemachine.commands.origins import Purpose
from statemachine.commands.work import AddWork4
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.origins import build_pipeline_origin
from statemachine.schema.timings import PipelineTimings
from statemachine.settings.game_configs import GameConfig, Gate, Selfplay, Stage, Training
from statemachine.types import Gpu, Needs
from tests.support import state_machine as sm

JOB_MS, START_MS = 20_000, 1_000


class TimedPipeline:
    """Each node runs one job at a time. `gpus` has the GPU name of each node, or empty strings for CPU nodes."""

    def __init__(
        self, gpus: dict[str, str], level: int = SUPPORTED_FEATURE_LEVEL, steps_per_thousand_games: int = 0
    ) -> None:
        self.needs = Needs(cpu_slots=1, gpus=int(any(gpus.values())))
        stage = Stage(sm.TEMPLATE, needs=self.needs)
        training = Training(
            stage, 10_000, 10_000, steps_per_thousand_games=steps_per_thousand_games, pacing="independent"
        )
        self.config = GameConfig(stage, Selfplay(stage, games_per_job=80, job_ms=JOB_MS), training, Gate(stage))
        self.cluster = sm.given(
            sm.define_template(), sm.change_setting(f"config/{sm.CONFIG}", self.config), level=level
        )
        self.state = self.cluster.state
        for name, gpu in gpus.items():
            join = sm.join_node(name, slots=1)
            facts = replace(join.facts, gpus=(Gpu("gpu0", gpu, 1 << 34),) if gpu else ())
            self.cluster.apply_steps(replace(join, facts=facts))
        self._game_files: list[str] = []

    @property
    def timings(self) -> PipelineTimings:
        return self.state.timings[sm.CONFIG]

    def wait(self, duration_ms: int) -> None:
        self.cluster.advance_time(duration_ms, beating=tuple(self.state.peers))

    def queue(self, work_type: str, name: str = "", attempt: int = 0, **fields: Any) -> str:
        purpose = {"selfplay": Purpose.SELFPLAY, "evaluation": Purpose.RATING}.get(work_type, Purpose.TRAINING)
        if purpose is Purpose.TRAINING:
            fields.setdefault("inputs", sm.build_game_inputs(*self._game_files))
        spec = sm.add_work(name or f"item-{self.state.cluster.seq}", work_type, needs=self.needs, **fields)
        self.cluster.apply_steps(AddWork4(**asdict(spec), origin=build_pipeline_origin(purpose, number=attempt)))
        return spec.work

    def start(self, work_type: str, node: str, **fields: Any) -> str:
        work = self.queue(work_type, **fields)
        self.cluster.apply_steps(sm.assign_work(work, node, ("gpu0",) * self.needs.gpus), sm.start_job(work))
        return work

    def play(self, node: str, game_ms: int, size_bytes: int = 100) -> int:
        """Complete a self-play job, and return its duration."""
        work = self.start("selfplay", node, params={"games": speeds.AUTO})
        games = self.cluster.job(work).games or 0
        duration_ms = START_MS + games * game_ms
        self.wait(duration_ms)
        file = replace(sm.games_file(work, games), size_bytes=size_bytes)
        self.cluster.apply_steps(sm.complete_job(work, counts={"games": games}, outputs=(file,)))
        self._game_files.append(work)
        return duration_ms

    def measure_nodes(self, **game_ms_by_node: int) -> None:
        for _ in range(4):
            for node, game_ms in game_ms_by_node.items():
                self.play(node, game_ms)

    def play_match(self, node: str, games: int, duration_ms: int) -> None:
        work = self.start("evaluation", node)
        self.wait(duration_ms)
        result = sm.build_pair_result("heuristic", "random", wins=games // 2)
        self.cluster.apply_steps(sm.complete_job(work, match=result))

    def train(self, node: str, duration_ms: int = 2_000, **metrics: str) -> str:
        work = self.start("training", node, params={"steps": "100"})
        self.wait(duration_ms)
        self.finish_training(work, metrics=metrics)
        return work

    def finish_training(self, work: str, **report: Any) -> None:
        self.cluster.apply_steps(sm.complete_job(work, counts={}, outputs=(sm.model_file(work),), **report))
