"""Models the duration of an optimizer step of the built-in trainer on one or several GPUs."""

from __future__ import annotations

from dataclasses import dataclass

#: As in `executors.workloads.distributed`, which is not imported because it needs torch.
MIN_LOCALLY_NORMALIZED_ROWS = 256


@dataclass(frozen=True)
class GpuStepCosts:
    """Seconds of the host, which `tests.bench.training_costs` measures, and of the devices, which are assumed."""

    prepare_position_s: float
    #: Launching a step alone, in a group, and in a group that synchronizes batch normalization.
    launch_s: float
    group_launch_s: float
    synchronized_launch_s: float
    device_position_s: float
    exchange_s: float

    def compute_step_s(self, batch_size: int, gpus: int) -> float:
        """The host and its GPU work at the same time. The exchange of gradients is taken to overlap with neither."""
        rows = batch_size / gpus
        if gpus == 1:
            launch_s = self.launch_s
        elif rows >= MIN_LOCALLY_NORMALIZED_ROWS:
            launch_s = self.group_launch_s
        else:
            launch_s = self.synchronized_launch_s
        work_s = max(launch_s + rows * self.prepare_position_s, rows * self.device_position_s)
        return work_s + (self.exchange_s if gpus > 1 else 0)


#: Othello with 96 channels and 8 blocks on H100s. tests/bench/README.md explains each figure.
OTHELLO_STEP_COSTS = GpuStepCosts(
    prepare_position_s=0.0015 / 512,
    launch_s=0.0132,
    group_launch_s=0.0138,
    synchronized_launch_s=0.0297,
    device_position_s=6 / 800_000,
    exchange_s=0.001,
)
