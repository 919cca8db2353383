"""The steps of the GPU test. Each runs built-in code on one device, from inputs that the CPU has prepared."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import torch

from executors.gpu_test.comparisons import Results
from executors.gpu_test.networks import NetworkChoice
from executors.workloads import evaluation, games, init, players, selfplay, shards, training
from executors.workloads._training_step import use_training_precision
from executors.workloads.contract import StopSignal
from executors.workloads.evaluator import AsyncNetwork
from executors.workloads.games.base import AnyGame, Array
from executors.workloads.nn import net
from executors.workloads.nn.dataset import Window
from executors.workloads.nn.optimizer import AdamW
from executors.workloads.shards import NO_ACTION, OpenSpielPositions, Positions

#: Two batches that are in flight together, as in a search. One of them needs padding.
INFERENCE_BATCHES = (256, 100)
SELFPLAY_GAMES = 32
#: The optimizer amplifies rounding errors, so more steps would need a wider tolerance.
TRAINING_STEPS = 4
ADAMW_WEIGHTS = 1_024
GRADIENT_BATCH = 256
MATCH_GROUPS = 200


@dataclass(frozen=True, slots=True)
class StepRunner:
    """Runs steps on the device `cpu` or `cuda`. All runners with the same `folder` share their inputs."""

    folder: Path
    device: str
    network: NetworkChoice
    seed: int = 0

    def _load_game(self) -> AnyGame:
        return games.load(self.network.config, self.network.openspiel)

    @property
    def _games_file(self) -> Path:
        return self.folder / "input-games/out/games-00000.npz"

    @property
    def _model_file(self) -> Path:
        return self.folder / "input-model/out/model.pt"

    def prepare_inputs(self) -> None:
        """Create games, and a model that has learned from them, because an untrained model's outputs are constant."""
        self._create_input_games()
        self._run_program(init.main, "untrained", *self.network.init_arguments)
        self._run_program(
            training.main,
            "input-model",
            f"--data={self._games_file}",
            f"--init={self.folder / 'untrained/out/model.pt'}",
            f"--steps={self.network.preparation_steps}",
            "--batch-size=64",
            "--learning-rate=0.01",
        )
        # Saving the model again removes its int8 graph, with which the CPU would be less precise than the GPU.
        trained_network, steps = net.load(self._model_file, self._load_game())
        net.save(self._model_file, trained_network, steps)

    def _create_input_games(self) -> None:
        arguments = ["--engine=heuristic", "--opening-plies=12"]
        if self.network.openspiel:
            # A search finds good moves on this small board even with a tiny untrained network.
            self._run_program(init.main, "tiny-model", "--channels=4", "--blocks=0")
            arguments = [f"--model={self.folder / 'tiny-model/out/model.pt'}", "--foresight=on"]
        self._run_program(selfplay.main, "input-games", "--games=600", *arguments)

    def run_step(self, name: str) -> Results:
        steps = {
            "inference": self._evaluate_positions,
            "selfplay": self._play_games,
            "training": self._train_model,
            "evaluation": self._play_match,
        }
        return {key: np.asarray(value, np.float64) for key, value in steps[name]().items()}

    def _evaluate_positions(self) -> dict[str, Any]:
        game = self._load_game()
        options = selfplay.parser().parse_args([*self.network.game_arguments, "--device", self.device])
        network = players.network(self._model_file, game, options)
        observations = shards.read_for(self._games_file, game).observation
        batches = np.split(observations, np.cumsum(INFERENCE_BATCHES))[:-1]
        if isinstance(network, AsyncNetwork):
            pending_results = [network.submit(batch) for batch in batches]
            outputs = [wait_for_result() for wait_for_result in pending_results]
        else:
            outputs = [network(batch) for batch in batches]
        logits, values = (np.concatenate(parts) for parts in zip(*outputs, strict=True))
        weights = np.exp(logits - logits.max(1, keepdims=True))
        return {"policy": weights / weights.sum(1, keepdims=True), "value": values}

    def _play_games(self) -> dict[str, Any]:
        name = f"{self.device}-selfplay"
        arguments = (f"--model={self._model_file}", f"--games={SELFPLAY_GAMES}", "--simulations=8", "--opening-plies=0")
        result = self._run_program(selfplay.main, name, *arguments)
        game = self._load_game()
        positions = shards.read_for(self.folder / name / "out/games-00000.npz", game)
        return {"games": result["counts"]["games"], "legal_games": count_legal_games(game, positions)}

    def _train_model(self) -> dict[str, Any]:
        name = f"{self.device}-training"
        arguments = (f"--data={self._games_file}", f"--init={self._model_file}", f"--steps={TRAINING_STEPS}")
        metrics = self._run_program(training.main, name, *arguments)["metrics"]
        game = self._load_game()
        trained_weights = _read_compared_weights(self.folder / name / "out/model.pt", game)
        return {
            "gradient": self._compute_gradient(is_mixed=False),
            "mixed_gradient": self._compute_gradient(is_mixed=True),
            "policy_loss": float(metrics["validation_policy_loss"]),
            "value_loss": float(metrics["validation_value_loss"]),
            "weight_change": trained_weights - _read_compared_weights(self._model_file, game),
            "adamw_change": self._compute_adamw_change(),
        }

    def _compute_adamw_change(self) -> Array:
        """Apply AdamW to fixed gradients. `weight_change` hides its faults, because it updates few weights."""
        device = net.prepare(1, self.device)
        weights = torch.zeros(ADAMW_WEIGHTS, device=device)
        optimizer = AdamW([weights], weight_decay=0.01)
        gradients = np.random.default_rng(self.seed).standard_normal((TRAINING_STEPS, ADAMW_WEIGHTS), dtype=np.float32)
        for gradient in gradients:
            weights.grad = torch.from_numpy(gradient).to(device)
            optimizer.step(learning_rate=0.01)
        return weights.cpu().numpy()

    def _compute_gradient(self, *, is_mixed: bool) -> Array:
        """Return the gradient of one batch. The optimizer normalizes it, so the weights would hide a wrong scale."""
        game = self._load_game()
        device = net.prepare(1, self.device)
        network = net.load(self._model_file, game)[0].to(device).train()
        window = Window.load(game, [self._games_file], 0, device)
        batch = window.batch(self.seed, 0, GRADIENT_BATCH, with_last_turn=self.network.architecture > 1)
        with use_training_precision(device) if is_mixed else nullcontext():
            losses = training.losses(network, *batch)
        gradients = torch.autograd.grad(losses, list(network.parameters()))
        return np.concatenate([gradient.cpu().numpy().ravel() for gradient in gradients])

    def _play_match(self) -> dict[str, Any]:
        # Without a search, the model beats a random player only if the device computes its policy correctly.
        arguments = (f"--a={self._model_file}", "--b=random", "--engine=policy-only", f"--groups={MATCH_GROUPS}")
        result = self._run_program(evaluation.main, f"{self.device}-evaluation", *arguments)
        return {"games": result["counts"]["games"], "score": float(result["metrics"]["score"])}

    def _run_program(self, main: Callable[[Sequence[str], StopSignal], int], name: str, *arguments: str) -> Any:
        """Run a built-in program in the job directory `name`, and return the content of its result.json."""
        job_dir = self.folder / name
        common = (f"--seed={self.seed}", f"--device={self.device}", f"--job-dir={job_dir}")
        main([*self.network.game_arguments, *common, *arguments], StopSignal())
        return json.loads((job_dir / "result.json").read_bytes())


def _read_compared_weights(model_file: Path, game: AnyGame) -> Array:
    """Return a model's parameters as one vector.

    The score head is left out, because rounding can decide whether training resets one of its units to random weights.
    """
    network, _ = net.load(model_file, game)
    parameters = [value for name, value in network.named_parameters() if not name.startswith("score")]
    return np.concatenate([value.detach().numpy().ravel() for value in parameters])


def count_legal_games(game: AnyGame, positions: Positions) -> int:
    """Return the number of recorded games that follow the rules. The games must have no random opening."""
    return sum(_is_legal_game(game, positions.take(positions.game == number)) for number in np.unique(positions.game))


def _expand_policies(game: AnyGame, rows: Positions) -> Array:
    """Return the policies with a column for every action. OpenSpiel's positions store only the legal actions."""
    if not isinstance(rows, OpenSpielPositions):
        return rows.policy.astype(np.float32)
    policies = np.zeros((len(rows), game.actions), np.float32)
    is_action = rows.choices != NO_ACTION
    policies[is_action.nonzero()[0], rows.choices[is_action]] = rows.policy[is_action]
    return policies


def _is_legal_game(game: AnyGame, rows: Positions) -> bool:
    """Return whether legal moves lead through the positions to the recorded outcome, and every policy is legal."""
    candidates = game.start(1)
    for observation, policy in zip(rows.observation, _expand_policies(game, rows), strict=True):
        is_equal = game.observe(candidates) == observation
        is_match = is_equal.reshape(len(is_equal), -1).all(1) & ~game.done(candidates)
        if not is_match.any():
            return False
        state = candidates.take(is_match)
        is_legal = game.legal(state)[0]
        if policy[~is_legal].any() or not np.isclose(policy.sum(), 1, atol=0.01):
            return False
        actions = np.flatnonzero(is_legal)
        candidates = game.step(state.take(np.zeros_like(actions)), actions)
    # The first row's score starts with seat 0, like the scores of a finished game.
    has_recorded_outcome = np.isclose(game.scores(candidates), rows.score[0], atol=0.01).all(1)
    return bool((has_recorded_outcome & game.done(candidates)).any())
