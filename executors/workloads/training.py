"""Train a network on self-play data: ``python -m executors.workloads.training --config KEY --data SHARD``."""

from __future__ import annotations

import argparse
import hashlib
import io
import json
import math
import os
import pickle
import sys
import time
from collections.abc import Callable, Sequence
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor

from executors.game_records.conversion import UNREADABLE_FILES_METRIC
from executors.storage.durable_files import write_atomically
from executors.text import files as text_files
from executors.workloads import devices, distributed, games
from executors.workloads._options import add_program_options
from executors.workloads._readable_window import load_readable_window
from executors.workloads._training_log import TrainingLog, format_metrics
from executors.workloads._training_step import GroupTrainingStep, TrainingStep
from executors.workloads.contract import (
    EXIT_OK,
    EXIT_STOPPED,
    Arguments,
    Job,
    StopSignal,
    WorkloadError,
    run,
    whole,
)
from executors.workloads.evaluator import IMPOSSIBLE
from executors.workloads.games.base import AnyGame
from executors.workloads.nn import net
from executors.workloads.nn.dataset import Window
from executors.workloads.nn.general import GeneralNet
from executors.workloads.nn.layers import ResidualNet
from executors.workloads.nn.modelfile import MAX_BLOCKS, MAX_CHANNELS, SCORE_HIDDEN, NetSpec
from executors.workloads.nn.optimizer import Optimizer
from executors.workloads.nn.window_memory import Reservation
from executors.workloads.shards import NO_ACTION

#: The cluster lengthens generations to hide the time for loading the window. A shorter time is not worth that.
MIN_REPORTED_LOAD_S = 5
CHECKPOINT = "training.pt"
#: A checkpoint written with a different optimizer, for example by an earlier release, is not resumed.
OPTIMIZER = "muon"
MAX_SHARDS = 1_000_000
MAX_REPORTED_FILES = 20
VALIDATION_CHUNK = 1024
LAST_RATE = 0.1  # Fraction of the learning rate that remains at the end of the cosine schedule.
# Fraction of the steps used for warm-up. AdamW's first steps move every weight by the full learning rate, regardless of
# the gradient.
WARM_UP = 0.05
REVIVE_EVERY = 20  # Steps between resets of dead units, while the learning rate is high enough to kill units.
REVIVE_FINAL_BOARD_EVERY = 100  # The same for a score head that also predicts the final board.
REVIVED_BY = 256  # Number of positions sampled to detect dead units.
#: Steps between two reads of the losses. Each read makes this process wait until a GPU has finished its work.
READ_LOSSES_EVERY = 20
EXAMINED = 1024  # Number of positions used to compute diagnostics after training.
_INT8 = "its int8 graph, so it plays more slowly on CPUs"


class Trainer:
    """Holds a network, its optimizer and the current step of the learning rate schedule."""

    def __init__(self, network: ResidualNet, window: Window, chosen: argparse.Namespace, steps: int) -> None:
        self.network = network
        self.window = window
        self.chosen = chosen
        self.steps = steps
        self.step = 0
        self.samples = 0
        self.optimizer = Optimizer(network.parameters(), network.kernels(), weight_decay=chosen.weight_decay)
        self._predicts_final_board = isinstance(network, GeneralNet) and network.final_board is not None
        self._recent = torch.zeros(2)
        self._unread_losses: list[Tensor] = []
        self._next_batch: tuple[Tensor, ...] = ()
        self.group = distributed.SingleProcess()

    @cached_property
    def _run_step(self) -> TrainingStep:
        """Created in the first step, so that all processes get the weights with which the primary has resumed."""
        self.group.copy_primary_weights(self.network)  # Different processors can round the initial weights differently.
        step_type = GroupTrainingStep if isinstance(self.group, distributed.ProcessGroup) else TrainingStep
        loss_weights = torch.tensor([1.0, self.chosen.value_weight, 1.0]).to(self.window.device)
        batch_rows = min(self.chosen.batch_size, len(self.window))
        return step_type(self.network, self.optimizer, losses, loss_weights, batch_rows)

    def _prepare_batch(self) -> tuple[Tensor, ...]:
        batch_rows, own_rows = self._run_step.batch_rows, self._run_step.own_rows
        return self.window.batch(
            self.chosen.seed, self.step, batch_rows, with_last_turn=self._predicts_final_board, part=own_rows
        )

    def advance(self) -> None:
        """Run one optimizer step on one batch, minimizing the cross-entropy of the policy and the scores."""
        batch = self._next_batch or self._prepare_batch()
        revival_interval = REVIVE_FINAL_BOARD_EVERY if self._predicts_final_board else REVIVE_EVERY
        if self.step % revival_interval == 0 and self.step <= self.steps * 3 // 4:
            sample = self.window.sample(self.chosen.seed, self.step, REVIVED_BY)
            net.revive(self.network, sample, self.chosen.seed + self.step)
            for layer in (self.network.score_maps, self.network.score_hidden, self.network.score):
                self.group.copy_primary_weights(layer)
        progress = self.step / self.steps
        rate = LAST_RATE + (1 - LAST_RATE) * (1 + math.cos(math.pi * progress)) / 2
        rate *= min(1.0, (self.step + 1) / (WARM_UP * self.steps))
        self._unread_losses.append(self._run_step(self.chosen.learning_rate * rate, batch))
        self.step += 1
        self.samples += self._run_step.batch_rows
        # A GPU is still running this step, and would otherwise wait for its next batch after the losses are read.
        self._next_batch = self._prepare_batch() if self.step < self.steps else ()
        if self.has_read_losses:
            self._read_losses()

    @property
    def has_read_losses(self) -> bool:
        """Whether the last step has updated `metrics`, so that using them does not wait for the device."""
        return self.step == 1 or self.step % READ_LOSSES_EVERY == 0 or self.step == self.steps

    @property
    def recent(self) -> Tensor:
        """The moving averages of the policy loss and the value loss."""
        self._read_losses()
        return self._recent

    def _read_losses(self) -> None:
        """Add the losses of the latest steps to their averages. Raises WorkloadError if training has diverged."""
        if not self._unread_losses:
            return
        unread_losses = torch.stack(self._unread_losses).cpu()
        self._unread_losses.clear()
        for step, step_losses in enumerate(unread_losses, start=self.step - len(unread_losses)):
            if not bool(torch.isfinite(step_losses).all()):
                raise WorkloadError(
                    f"The loss became {step_losses.tolist()} at step {step}; lower --learning-rate and train again."
                )
            self._recent = step_losses[:2].clone() if step == 0 else 0.9 * self._recent + 0.1 * step_losses[:2]

    @property
    def counts(self) -> dict[str, int]:
        return {"steps": self.step, "samples": self.samples}

    @property
    def metrics(self) -> dict[str, str]:
        """Moving averages of the losses. Empty before the first step."""
        if not self.step:
            return {}
        policy_loss, value_loss = self.recent.tolist()
        return {
            "loss": f"{policy_loss + self.chosen.value_weight * value_loss:.4f}",
            "policy_loss": f"{policy_loss:.4f}",
            "value_loss": f"{value_loss:.4f}",
        }

    def checkpoint(self, path: Path, purpose: str) -> None:
        """Save the state needed to resume training. ``purpose`` is a fingerprint of the arguments and inputs."""
        if not self.group.is_primary:
            return
        buffer = io.BytesIO()
        state = {
            "purpose": purpose,
            "step": self.step,
            "samples": self.samples,
            "recent": self.recent,
            "optimizer": self.optimizer.state(),
            "weights": self.network.state_dict(),
        }
        torch.save(state, buffer)
        write_atomically(path, buffer.getvalue())

    def resume(self, state: dict[str, Any]) -> None:
        self.step, self.samples = state["step"], state["samples"]
        self._recent = state["recent"]
        self.optimizer.restore(state["optimizer"])
        self.network.load_state_dict(state["weights"])


def losses(
    network: ResidualNet,
    observation: Tensor,
    policy: Tensor,
    score: Tensor,
    choices: Tensor | None = None,
    last_turn: Tensor | None = None,
) -> tuple[Tensor, ...]:
    """Return the batch's mean cross-entropy losses for the policy and the scores, in nats.

    With ``last_turn``, the loss of the final board follows.
    """
    logits, log_scores, *board_loss = network(observation) if last_turn is None else network(observation, last_turn)
    weight = -1 / len(observation)
    return (
        (policy * _compute_log_policy(logits, choices)).sum() * weight,
        (score * log_scores).sum() * weight,
        *board_loss,
    )


def _compute_log_policy(logits: Tensor, choices: Tensor | None = None) -> Tensor:
    """Return the log probabilities of all actions, or of the legal actions ``choices`` if they are known."""
    if choices is not None:
        logits = logits.gather(1, choices.long().clamp(min=0)).masked_fill(choices == NO_ACTION, float(IMPOSSIBLE))
    return torch.log_softmax(logits.float(), 1)


def validate(network: ResidualNet, window: Window) -> dict[str, str]:
    """Return the validation losses of the network and of a constant baseline. Empty without validation data."""
    rows = len(window.validation[0])
    if rows == 0:
        return {}
    sums = torch.zeros(2)
    network.eval()
    with torch.inference_mode():
        for start in range(0, rows, VALIDATION_CHUNK):
            chunk = [tensor[start : start + VALIDATION_CHUNK].to(window.device) for tensor in window.validation]
            sums += torch.stack(losses(network, *chunk)).cpu() * len(chunk[0])
    metrics = {}
    for number, (name, loss) in enumerate(zip(("policy", "value"), (sums / rows).tolist(), strict=True), start=1):
        training_targets, validation_targets = window.training[1:][number - 1], window.validation[1:][number - 1]
        baseline = training_targets.mean(0).clamp(min=1e-6).log()
        if name == "policy" and len(window.validation) > 3:
            # Uniform over the legal actions, of which a chance node has none.
            baseline = -(window.validation[3] != NO_ACTION).sum(1, keepdim=True).clamp(min=1).log()
        metrics[f"validation_{name}_loss"] = f"{loss:.4f}"
        metrics[f"constant_{name}_loss"] = f"{float(-(validation_targets * baseline).sum(1).mean()):.4f}"
    return metrics


def condition(network: ResidualNet, window: Window) -> dict[str, str]:
    """Return diagnostics that the loss does not show: dead units in the score head, and the policy entropy."""
    observation = window.training[0][:EXAMINED].to(window.device)
    network.eval()
    with torch.inference_mode():
        logits, _ = network(observation)
        log_policy = _compute_log_policy(
            logits, *(choices[:EXAMINED].to(window.device) for choices in window.training[1:][2:])
        )
        entropy = float(-(log_policy.exp() * log_policy).sum(1).mean())
        dead = int(net.dead_units(network, observation).sum())
    return {"dead_units": f"{dead} of {SCORE_HIDDEN}", "policy_entropy": f"{entropy:.3f}"}


def _quantize_on_window(game: AnyGame, window: Window, graph: bytes) -> bytes:
    """Return the int8 version of a graph, calibrated on training positions, or b"" if it is not accurate enough."""
    if game.has_chance:
        return b""  # The moves of such a game often differ by less than the rounding error.
    from executors.workloads.nn import quantization  # The built-in games are trained without ONNX Runtime.

    observations, _, _, choices = (
        tensor.cpu().numpy() for tensor in window.batch(0, 0, 2 * quantization.SAMPLE_POSITIONS)
    )
    # The padding of `choices` marks an additional last column.
    legal = np.zeros((len(choices), game.actions + 1), np.bool_)
    np.put_along_axis(legal, choices, True, 1)
    return quantization.quantize_graph(game, graph, observations, legal[:, :-1])


def _run_optional_step[T](subject: str, fallback: T, step: Callable[..., T], *arguments: object) -> T:
    """Return the result of a step after training, or `fallback` if the step fails, so that the model is not lost."""
    try:
        return step(*arguments)
    except Exception as error:  # noqa: BLE001 - a library can fail in any way
        print(f"Warning: the model was saved without {subject}: {type(error).__name__}: {error}", file=sys.stderr)
        return fallback


def parser() -> Arguments:
    """Build the command-line parser for the training workload."""
    arg_parser = Arguments("training", "Train a network on self-play data.")
    arg_parser.add_game()
    arg_parser.add_argument(
        "--data", type=Path, action="append", default=[], help="self-play shard file; may be repeated"
    )
    arg_parser.add_argument("--data-list", type=Path, help="file that lists one shard path per line")
    arg_parser.add_argument(
        "--init", type=Path, help="model file to continue training from (default: an untrained network)"
    )
    arg_parser.add_argument(
        "--channels", type=whole(1, MAX_CHANNELS), default=32, help="network width; ignored with --init"
    )
    arg_parser.add_argument(
        "--blocks", type=whole(0, MAX_BLOCKS), default=1, help="number of residual blocks; ignored with --init"
    )
    add_program_options(arg_parser, "training", exclusive=("steps", "epochs"))
    return arg_parser


def main(arguments: Sequence[str], stop: StopSignal) -> int:
    """Train and write ``out/model.pt``. On SIGTERM, write a checkpoint from which the next attempt resumes."""
    arg_parser = parser()
    args = arg_parser.parse_args(arguments)
    paths = [*args.data, *(_read_shard_paths_from_file(args.data_list) if args.data_list else [])]
    if not 0 < len(paths) <= MAX_SHARDS:
        arg_parser.error(f"expected 1 to {MAX_SHARDS} data files, got {len(paths)}")
    if (exit_code := distributed.launch("executors.workloads.training", arguments)) is not None:
        return exit_code
    group = distributed.join(args.device)
    selected_device = devices.select(args.device)
    device = net.prepare(args.threads, selected_device.kind)
    game = games.load(args.config, args.openspiel)
    if args.init:
        network, previous_steps = net.load(args.init, game)
    else:
        spec = NetSpec.of(game, args.channels, args.blocks)
        network, previous_steps = net.untrained(game, spec, args.seed), 0
    reservation = Reservation.read_from_job()
    window_bytes = reservation.window_bytes if reservation else None

    def load_window(files: Sequence[Path]) -> Window:
        return Window.load(game, files, args.validation_share, device, args.policy_temperature, window_bytes)

    load_start_s = time.monotonic()
    window, unreadable_paths = load_readable_window(game, paths, load_window)
    load_s = time.monotonic() - load_start_s
    unreadable_names = " ".join(path.name for path in unreadable_paths[-MAX_REPORTED_FILES:])
    file_metrics = {UNREADABLE_FILES_METRIC: unreadable_names} if unreadable_paths else {}
    if window is None:
        return _finish_without_training(args, group, previous_steps, file_metrics)
    if reservation and group.is_primary:
        for warning in reservation.list_warnings(window.omission, len(window)):
            print(warning, file=sys.stderr)
    steps = args.steps or (args.epochs or 2) * window.steps_per_epoch(args.batch_size)
    trainer = Trainer(network.to(device).train(), window, args, steps)
    trainer.group = group
    job = group.open_job(args.job_dir)
    job.total = {"steps": steps, "samples": steps * min(args.batch_size, len(window))}
    checkpoint_path = job.checkpoint / CHECKPOINT
    fingerprint = _compute_training_fingerprint(args, net.encode(network, previous_steps, graph=False), len(window))
    if checkpoint_path.exists():
        state = _load_checkpoint(checkpoint_path)
        # Resuming a checkpoint made with different arguments or data would produce the wrong model.
        if state.get("purpose") == fingerprint:
            trainer.resume(state)
    job.progress(trainer.counts, trainer.metrics, force=True)
    log = TrainingLog(trainer.step, steps)
    if group.is_primary:
        start = f"Resuming at step {trainer.step:,} of {steps:,}" if trainer.step else f"Training for {steps:,} steps"
        print(f"{start} with {len(window):,} positions on {selected_device.name}.", flush=True)
    has_several_gpus = isinstance(group, distributed.ProcessGroup) and device.type != "cpu"
    step_start_s = time.monotonic()
    while trainer.step < steps:
        # Agreeing on a stop waits for all GPUs, so several GPUs agree only when they have waited for the losses anyway.
        may_stop = not has_several_gpus or trainer.has_read_losses
        if may_stop and group.should_stop(stop.requested):
            trainer.checkpoint(checkpoint_path, fingerprint)
            job.progress(trainer.counts, trainer.metrics, force=True)
            group.leave()
            return EXIT_STOPPED
        trainer.advance()
        if trainer.has_read_losses or device.type == "cpu":
            job.progress(trainer.counts, trainer.metrics)
            if group.is_primary:
                log.log_progress(trainer.step, trainer.metrics)
        if trainer.step % args.checkpoint_steps == 0:
            trainer.checkpoint(checkpoint_path, fingerprint)
    step_s = time.monotonic() - step_start_s
    group.leave()
    if not group.is_primary:
        return EXIT_OK
    quantize = partial(_quantize_on_window, game, window)
    net.save(job.out / "model.pt", network, previous_steps + steps, partial(_run_optional_step, _INT8, b"", quantize))
    no_metrics: dict[str, str] = {}
    metrics = {
        **trainer.metrics,
        **_run_optional_step("the validation losses", no_metrics, validate, network, window),
        **_run_optional_step("the diagnostics", no_metrics, condition, network, window),
        "positions": str(len(window)),
        "total_step_seconds": str(round(step_s)),
        **selected_device.build_metrics(),
        **file_metrics,
    }
    if load_s >= MIN_REPORTED_LOAD_S:
        metrics["load_seconds"] = str(round(load_s))
    if window.omission:
        metrics["omitted_positions"] = str(window.omission.training_rows)
    job.progress(trainer.counts, metrics, force=True)
    print(f"Wrote model.pt: {format_metrics(metrics)}", flush=True)
    output = {"path": "model.pt", "kind": "model", "counts": {"steps": previous_steps + steps}}
    # After a stop signal, even a complete result counts only with this field.
    stopped = {"stopped": True} if stop.requested else {}
    job.finish({"counts": trainer.counts, "metrics": metrics, "outputs": [output], **stopped})
    return EXIT_OK


def _finish_without_training(
    args: argparse.Namespace, group: distributed.SingleProcess, steps: int, metrics: dict[str, str]
) -> int:
    """Return the initial model. If the job failed, self-play would wait for training and never replace the files."""
    group.leave()
    if not args.init or "RINGRIFT_SPEC" not in os.environ:
        raise WorkloadError("No data file can be read; provide shards that self-play or `games add` has written.")
    if group.is_primary:
        job = Job.open(args.job_dir)
        write_atomically(job.out / "model.pt", args.init.read_bytes())
        output = {"path": "model.pt", "kind": "model", "counts": {"steps": steps}}
        job.finish({"counts": {"steps": 0, "samples": 0}, "metrics": metrics, "outputs": [output]})
    return EXIT_OK


def _load_checkpoint(path: Path) -> dict[str, Any]:
    """Load a file written by `Trainer.checkpoint`. Return an empty dict if the file is unreadable."""
    try:
        content = torch.load(path, map_location="cpu", weights_only=True)
    except pickle.UnpicklingError, OSError, RuntimeError, EOFError, ValueError, KeyError:
        return {}
    return content if isinstance(content, dict) else {}


def _compute_training_fingerprint(args: argparse.Namespace, initial_model: bytes, rows: int) -> str:
    ignored_arguments = {"job_dir", "threads", "device", "checkpoint_steps", "data", "data_list", "init", "openspiel"}
    settings = {name: str(value) for name, value in sorted(vars(args).items()) if name not in ignored_arguments}
    return hashlib.sha256(json.dumps([OPTIMIZER, settings, rows]).encode() + initial_model).hexdigest()


def _read_shard_paths_from_file(path: Path) -> list[Path]:
    try:
        return [Path(line) for line in text_files.read(path).splitlines() if line.strip()]
    except (OSError, text_files.InvalidTextError) as error:
        raise WorkloadError(f"The list of data files {path} cannot be read: {error}.") from error


if __name__ == "__main__":
    run(main)
