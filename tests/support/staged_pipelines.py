"""A `Fleet` whose config has stages like KataGo's: a shuffle, training with state, and an export."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from ringrift_cluster.controllers.garbage_collection import find_expired_artifacts
from ringrift_cluster.controllers.training.train import find_unfinished_training_item
from ringrift_cluster.monitoring.alerts.current import find_state_alerts
from statemachine.commands.artifacts import AddHolder, DropHolder
from statemachine.commands.jobs import CompleteJob
from statemachine.commands.peers import JoinPeer, LeavePeer
from statemachine.feature_levels import SUPPORTED_FEATURE_LEVEL
from statemachine.schema.artifacts import TRAINING_STATE
from statemachine.schema.jobs import Job
from statemachine.schema.models import Model
from statemachine.schema.work import Work
from statemachine.settings.game_configs import Stage, Step
from statemachine.settings.templates import OutputRule, Template
from statemachine.types import Output, PeerFacts
from tests.support.fleet import Fleet
from tests.support.state_machine import change_setting, digest_of

TEMPLATES = {
    "shuffle": Template(("shuffle", "{inputs:games}", "{positions_seen}"), outputs=(OutputRule("*", "rows"),)),
    "fit": Template(("fit", "{each:data}", "{state}"), state=True, outputs=(OutputRule("c", "weights"),)),
    "pack": Template(("pack", "{weights}"), outputs=(OutputRule("net", "model"),)),
}
OUTPUT_KINDS = {"shuffle": ("rows", "rows", "rows"), "training": ("log", "weights", TRAINING_STATE), "pack": ("model",)}


class Pipeline(Fleet):
    """A fleet with one config, whose candidates win `score` quarters of their games against other models."""

    def __init__(self, score: int, promote: str = "test", level: int = SUPPORTED_FEATURE_LEVEL) -> None:
        super().__init__(score=lambda work: 4 if "random" in work or "validation" in work else score, level=level)
        (self.key, config), *others = self.state.configs().items()
        self.apply(*(change_setting(f"config/{key}", replace(other, enabled=False)) for key, other in others))
        config = replace(
            config,
            steps=(Step("shuffle", Stage("shuffle")),),
            training=replace(config.training, stage=Stage("fit")),
            after_training=(Step("pack", Stage("pack")),),
            gate=replace(config.gate, promote=promote),
        )
        self.apply(*(change_setting(f"template/{name}", template) for name, template in TEMPLATES.items()))
        self.apply(change_setting(f"config/{self.key}", config))

    def result(self, job: Job) -> CompleteJob:
        if job.work_type not in OUTPUT_KINDS:
            return super().result(job)
        kinds = enumerate(OUTPUT_KINDS[job.work_type])
        outputs = tuple(Output(f"{n}.bin", digest_of(f"{job.work} {n}"), 10, kind) for n, kind in kinds)
        return CompleteJob(job.job, job.fence, outputs=outputs)

    def run_until(self, condition: Callable[[], object]) -> None:
        for _ in range(400):
            if condition():
                assert not self.refused
                return
            self.run_round()
        pytest.fail("the pipeline stalled")

    def trained(self, key: str = "") -> list[Model]:
        models = (self.state.models[digest] for _, digest in self.state.index.models.get(key or self.key, ()))
        return [model for model in models if model.work.startswith("training-")]

    def inputs(self, work: str) -> dict[str, str]:
        return {file.name: file.digest for file in self.state.work[work].spec.inputs}

    def stored_states(self) -> set[str]:
        expired = {digest for digest, _ in find_expired_artifacts(self.state)}
        return {row.digest for row in self.state.artifacts.values() if row.kind == TRAINING_STATE} - expired


STORAGE_NODE = JoinPeer("nas", 1, "boot-nas", "follower", "http://nas", PeerFacts())


class StatefulPipeline(Pipeline):
    """A pipeline whose training jobs can be stopped, and whose files can be moved to a node that is switched off."""

    stops_training = False

    def result(self, job: Job) -> CompleteJob:
        result = super().result(job)
        if job.work_type == "training" and self.stops_training:
            outputs = tuple(output for output in result.outputs if output.kind != TRAINING_STATE)
            return replace(result, outputs=outputs, stopped=True)
        return result

    def train(self, count: int, key: str = "") -> list[Model]:
        self.run_until(lambda: len(self.trained(key)) >= count)
        return self.trained(key)

    def next_training(self, key: str = "") -> Work:
        self.run_until(lambda: self.state.index.unique.get(f"training/{key or self.key}"))
        return self.state.work[self.state.index.unique[f"training/{key or self.key}"]]

    def next_state(self, key: str = "") -> str | None:
        return self.inputs(self.next_training(key).work).get("state")

    def lose(self, *digests: str) -> None:
        self.apply(*(DropHolder(digest, name) for digest in digests for name in self.names))

    def switch_off(self, *digests: str) -> None:
        self.apply(STORAGE_NODE, *(AddHolder(digest, "nas") for digest in digests), LeavePeer("nas", 1))
        self.lose(*digests)

    def idle(self, duration_ms: int) -> None:
        """Let time pass without running a controller or a job."""
        end_ms = self.state.now_ms + duration_ms
        while self.state.now_ms < end_ms:
            self.send_heartbeats(5_000)

    def state_alert(self) -> str:
        alarms = find_state_alerts(self.state)
        return "".join(alarm.sentence for alarm in alarms if alarm.kind == "training_state_unavailable")

    def assert_training_waits(self) -> None:
        model_count = len(self.trained())
        for _ in range(25):
            self.run_round()
        config = self.state.configs()[self.key]
        assert self.state.totals[self.key].untrained_game_count >= config.training.games_between
        assert (len(self.trained()), find_unfinished_training_item(self.state, self.key)) == (model_count, None)
        assert self.key in self.state_alert()
