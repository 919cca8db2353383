"""Counts the operators that a training step launches on its device. It also runs with the code of release 0.4.0."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple
from unittest import mock

from torch.utils._python_dispatch import TorchDispatchMode

from executors.workloads import training
from executors.workloads.games.base import AnyGame
from executors.workloads.nn import net
from executors.workloads.nn.dataset import Window
from executors.workloads.nn.modelfile import NetSpec


class OperatorCounts(NamedTuple):
    total: float
    optimizer: float


class _OperatorCounter(TorchDispatchMode):
    count = 0

    @classmethod
    def _should_skip_dynamo(cls) -> bool:
        return False  # Skipping the compiler would import it, which takes seconds.

    def __torch_dispatch__(
        self, operator: Any, types: object, args: Sequence[Any] = (), kwargs: Mapping[str, Any] | None = None
    ) -> Any:
        self.count += not operator.is_view
        return operator(*args, **(kwargs or {}))


def count_operators_per_step(game: AnyGame, window: Window, spec: NetSpec, steps: int) -> OperatorCounts:
    """Return the mean over the first steps. Assembling a batch is excluded, because the host does that."""
    arguments = training.parser().parse_args([f"--config={game.key}", "--batch-size=4"])
    trainer = training.Trainer(net.untrained(game, spec, 0).train(), window, arguments, steps)
    counter = _OperatorCounter()
    part_counts = {"batch": 0, "optimizer": 0}

    def count_calls(part: str, function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any, **options: Any) -> Any:
            count_before = counter.count
            result = function(*arguments, **options)
            part_counts[part] += counter.count - count_before
            return result

        return call

    with (
        mock.patch.object(window, "batch", count_calls("batch", window.batch)),
        mock.patch.object(trainer.optimizer, "step", count_calls("optimizer", trainer.optimizer.step)),
        counter,
    ):
        for _ in range(steps):
            trainer.advance()
    return OperatorCounts((counter.count - part_counts["batch"]) / steps, part_counts["optimizer"] / steps)
