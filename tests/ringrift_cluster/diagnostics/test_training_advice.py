"""Several GPUs are recommended only if a node has them and the training program gains from them."""

from __future__ import annotations

import re

import pytest
from msgspec.structs import replace

from tests.support.slow_trainers import SLOW_TRAINER_KEY, add_large_node, start_slow_gpu_trainer
from tests.support.state_machine import change_setting


@pytest.mark.system
@pytest.mark.parametrize(
    ("argv", "batch_size", "ram_gib", "gpu_counts"),
    [
        (None, "512", 200, ["4"]),
        (None, "512", 32, ["2"]),
        (None, "512", 16, []),
        (None, "500", 200, []),
        (("python", "train.py"), "512", 200, []),
        (("torchrun", "--nproc-per-node={nproc}", "train.py"), "512", 200, ["4"]),
    ],
)
def test_the_recommended_gpus(
    argv: tuple[str, ...] | None, batch_size: str, ram_gib: int, gpu_counts: list[str]
) -> None:
    simulation = start_slow_gpu_trainer()
    add_large_node(simulation, gpu_count=8, ram_gib=ram_gib)
    config = simulation.state.stored_configs[SLOW_TRAINER_KEY]
    stage = replace(config.training.stage, params={"batch_size": batch_size})
    simulation.set_config(SLOW_TRAINER_KEY, replace(config, training=replace(config.training, stage=stage)))
    if argv is not None:
        simulation.apply(change_setting("template/training", replace(simulation.state.template("training"), argv=argv)))
    simulation.run(100)
    bottleneck = simulation.find_bottleneck(SLOW_TRAINER_KEY)
    assert bottleneck.kind == "training"
    assert re.findall(r"gpus ?= ?(\d+)", bottleneck.advice) == gpu_counts
