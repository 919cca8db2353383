"""The node setting `gpus`, and the GPU memory that the fleet profile reserves."""

from __future__ import annotations

from pathlib import Path

import pytest

from executors.machine.gpu.grant import parse_gpus_setting
from executors.workloads import games
from executors.workloads.nn.modelfile import NetSpec
from ringrift_cluster.config import settings_loader, settings_profiles
from ringrift_cluster.config.members import SettingsError
from statemachine.settings.game_configs import GameConfig


def load(folder: Path, value: str) -> tuple[str, ...] | None:
    (folder / "node.toml").write_text(f"gpus = {value}\n")
    return parse_gpus_setting(settings_loader.load_node_settings({}, folder / "node.toml").gpus)


@pytest.mark.parametrize(
    ("value", "entries"),
    [('"0, 2"', ("0", "2")), ('[0, "GPU-a"]', ("0", "GPU-a")), ("[]", ()), ('"none"', ()), ('"all"', None)],
)
def test_gpus_are_given_as_text_or_as_a_list(tmp_path: Path, value: str, entries: tuple[str, ...] | None) -> None:
    assert load(tmp_path, value) == entries


@pytest.mark.parametrize("value", ["2", "true", "[true]", "[-1]", '"cuda:0"'], ids=str)
def test_a_count_or_anything_else_that_names_no_gpu_is_refused(tmp_path: Path, value: str) -> None:
    with pytest.raises(SettingsError, match="gpus"):
        load(tmp_path, value)


@pytest.mark.system
@pytest.mark.parametrize("board", settings_profiles.BOARDS)
def test_a_training_reserves_its_activations_and_a_margin(board: str) -> None:
    import torch

    from executors.workloads.nn import net

    game, sizes = games.load(f"{board}_4p"), settings_profiles.fleet_hyperparameters(board, 4)
    network = net.untrained(game, NetSpec(game.key, sizes.channels, sizes.blocks, lines=True), 0).train()

    def saved_bytes(positions: int) -> int:
        """Return the memory that a forward pass keeps for the backward pass."""
        storages = {}

        def keep(tensor: torch.Tensor) -> torch.Tensor:
            storages[tensor.untyped_storage().data_ptr()] = tensor.untyped_storage().nbytes()
            return tensor

        with torch.autograd.graph.saved_tensors_hooks(keep, lambda tensor: tensor):
            network(torch.from_numpy(game.observe(game.start(positions))))
        return sum(storages.values())

    one, two = saved_bytes(1), saved_bytes(2)
    activations = one + (two - one) * (sizes.batch_size - 1)
    config = settings_profiles.fleet_profile()[f"config/{game.key}"]
    assert isinstance(config, GameConfig)
    assert config.training.stage.needs is not None
    assert config.training.stage.needs.vram_bytes >= 1.2 * activations + (1 << 30)
