"""Refuses a change of a config's value that cannot have an effect. Values that are already stored are not checked."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from ringrift_cluster.operations.configs import config_depth, learner_values
from ringrift_cluster.operations.configs.config_parameters import ConfigParameters
from ringrift_cluster.projects.requirements import iter_config_stages
from ringrift_cluster.protocol.problems import Problem
from ringrift_cluster.protocol.work import explain_unused_gpu_memory
from statemachine.errors import Code
from statemachine.settings.game_configs import GameConfig, Training
from statemachine.state import State


def refuse_ineffective_values(state: State, config: GameConfig, paths: Collection[str]) -> None:
    """Raise Problem if a request changes a value that nothing reads. `config` has the new values of these paths."""
    if reason := next(filter(None, _iter_reasons(state, config, paths)), ""):
        raise Problem(Code.INVALID, reason)


def _iter_reasons(state: State, config: GameConfig, paths: Collection[str]) -> Iterator[str]:
    training = config.training
    # A write of the whole setting resets an omitted field, so the default must be accepted.
    has_own_limit = training.max_candidates != Training(training.stage).max_candidates
    if "training.max_candidates" in paths and training.is_independent and has_own_limit:
        yield "max_candidates has no effect, because training never waits for the gate; add pacing=lockstep, or omit it"
    yield config_depth.explain_unused_max_depth(config, paths)
    for name, path, stage in iter_config_stages(config):
        if f"{path}.needs.vram_bytes" in paths and (reason := explain_unused_gpu_memory(stage.needs)):
            yield f"{name}: {reason}"
    parameters = ConfigParameters(state, config)
    yield from (learner_values.explain_unread_parameter(parameters, path) for path in paths)
