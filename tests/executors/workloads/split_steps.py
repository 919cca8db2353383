"""Records training steps, in the test's process or as a program under torchrun."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any
from unittest import mock

import torch
from torch import Tensor, nn

from executors.workloads import distributed, games, selfplay, training
from executors.workloads._training_step import LossFunction
from executors.workloads.contract import EXIT_OK, StopSignal
from executors.workloads.games.base import AnyGame
from executors.workloads.nn import net
from executors.workloads.nn.dataset import Window
from executors.workloads.nn.modelfile import LATEST_ARCHITECTURE, NetSpec
from executors.workloads.training import losses

KEY, RULES = "connect4_2p", "tic_tac_toe"
#: Two processes get small parts, one small and one large part, and large parts.
BATCH_SIZES = (33, 511, 513)


def compute_losses_by_halves(network: nn.Module, *batch: Tensor) -> tuple[Tensor, ...]:
    """Normalize the even and the odd rows of a batch separately, as two processes with large parts do."""
    halves = [[tensor[first_row::2] for tensor in batch] for first_row in range(2)]
    even_sums, odd_sums = (torch.stack(losses(network, *half)) * len(half[0]) for half in halves)
    return ((even_sums + odd_sums) / len(batch[0])).unbind()


def play_games(directory: Path, rules: str) -> None:
    options = [f"--config={KEY}", f"--openspiel={rules}", "--games=100", "--engine=random", f"--job-dir={directory}"]
    assert selfplay.main(options, StopSignal()) == EXIT_OK


def load_window(directory: Path, rules: str) -> tuple[AnyGame, Window]:
    game = games.load(KEY, rules)
    return game, Window.load(game, sorted(directory.glob("out/*.npz")), 0, net.prepare(1, "cpu"))


def record_steps(
    directory: Path, group: distributed.SingleProcess, loss_function: LossFunction = losses
) -> dict[int, dict[str, Any]]:
    """Return one step for each batch size. The optimizer is left out, because it amplifies rounding errors."""
    game, window = load_window(directory, RULES)
    network = net.untrained(game, NetSpec.of(game, 8, 2, architecture=LATEST_ARCHITECTURE), 0).train()
    records = {}
    for size in BATCH_SIZES:
        arguments = training.parser().parse_args([f"--config={KEY}", f"--batch-size={size}"])
        trainer = training.Trainer(network, window, arguments, 10)
        trainer.group = group
        with (
            mock.patch.object(trainer.optimizer, "step"),
            mock.patch.object(training, "losses", wraps=loss_function) as compute_losses,
            mock.patch("torch.distributed.all_reduce", wraps=torch.distributed.all_reduce) as all_reduce,
        ):
            trainer.advance()
        _, observation, *_ = compute_losses.call_args.args
        gradient = torch.cat([weight.grad.flatten() for weight in network.parameters() if weight.grad is not None])
        records[size] = {
            "rows": len(observation),
            "sums": all_reduce.call_count,
            "gradient": gradient,
            "losses": trainer.recent,
        }
        network.zero_grad()
    return records


def main() -> None:
    directory, group = Path(sys.argv[1]), distributed.join("cpu")
    rank = torch.distributed.get_rank()
    torch.save(record_steps(directory, group), directory / f"{rank}.pt")
    group.leave()


if __name__ == "__main__":
    main()
