"""The code of a CUDA graph has fixed shapes and never waits for the device.

Tensors on torch's device `meta` have shapes but no values, so any operator that needs a value on the host fails.
"""

from __future__ import annotations

from pathlib import Path

import pytest
import torch

from executors.workloads import games, selfplay, training
from executors.workloads._training_step import TrainingStep
from executors.workloads.contract import StopSignal
from executors.workloads.nn import net
from executors.workloads.nn.dataset import Window
from executors.workloads.nn.device_network import MIN_PASS_ROWS, DeviceNetwork, round_up_rows
from executors.workloads.nn.modelfile import NetSpec
from executors.workloads.nn.optimizer import Optimizer

META = torch.device("meta")


@pytest.mark.system
@pytest.mark.parametrize(
    ("config", "rules", "architecture"),
    [
        ("hex8_3p", "", 1),
        ("board", "tic_tac_toe", 1),
        ("board", "dots_and_boxes", 2),
        ("flat", "nim", 2),
        ("dice", "pig(winscore=5)", 2),
    ],
)
def test_a_step_and_a_pass_need_no_value_on_the_host(
    tmp_path: Path, config: str, rules: str, architecture: int
) -> None:
    game = games.load(config, rules)
    selfplay.main([f"--config={config}", f"--openspiel={rules}", "--games=4", f"--job-dir={tmp_path}"], StopSignal())
    window = Window.load(game, sorted(tmp_path.glob("out/*.npz")), 0, META)
    network = net.untrained(game, NetSpec.of(game, 4, 2, lines=not rules, architecture=architecture), 0)
    batch = window.batch(0, 0, 4, with_last_turn=getattr(network, "final_board", None) is not None)
    outputs = DeviceNetwork(network, META, torch.bfloat16)._compute_outputs(batch[0])
    assert outputs.shape == (4, game.actions + game.players)
    network.to(META).train()
    optimizer = Optimizer(network.parameters(), network.kernels(), weight_decay=0.1)
    losses = TrainingStep(network, optimizer, training.losses, torch.ones(3, device=META), 4)(0.01, batch)
    with pytest.raises(NotImplementedError):
        losses.tolist()


def test_batches_need_few_graphs_and_little_padding() -> None:
    sizes = {count: round_up_rows(count) for count in range(1, 8_193)}
    assert len(set(sizes.values())) == 13
    assert all(count <= size <= max(MIN_PASS_ROWS, 2 * count) for count, size in sizes.items())
    assert all(size < 1.5 * count for count, size in sizes.items() if count > 256)
