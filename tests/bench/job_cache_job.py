"""The program that `tests.bench.job_cache` runs as a job. It needs jax, pgx and mctx, and configures no cache.

It initializes a small network and a batch of Connect Four games, searches for one move in each game, and exits.
"""

from __future__ import annotations

import importlib
from typing import Any

# The development environment does not have these packages, so the type checker must not look for them.
jax, jnp, mctx, pgx = map(importlib.import_module, ("jax", "jax.numpy", "mctx", "pgx"))

GAME_COUNT, SIMULATION_COUNT, CHANNEL_COUNT, LAYER_COUNT = 16, 16, 32, 4
GAME = pgx.make("connect_four")


def initialize_weights(key: Any) -> dict[str, Any]:
    """Create the weights outside `jax.jit`, as most programs do. Each operation is then a short compilation."""
    rows, columns, planes = GAME.observation_shape
    head_key, *layer_keys = jax.random.split(key, LAYER_COUNT + 1)
    input_counts = [planes] + [CHANNEL_COUNT] * (LAYER_COUNT - 1)
    initialize = jax.nn.initializers.he_normal()
    layers = [
        initialize(layer_key, (3, 3, input_count, CHANNEL_COUNT))
        for layer_key, input_count in zip(layer_keys, input_counts, strict=True)
    ]
    head = initialize(head_key, (rows * columns * CHANNEL_COUNT, GAME.num_actions + 1))
    return {"layers": layers, "head": head}


def evaluate_positions(weights: dict[str, Any], games: Any) -> tuple[Any, Any]:
    """Return the logits of the legal moves, and the value of each position."""
    features = games.observation.astype(jnp.float32)
    for layer in weights["layers"]:
        features = jax.lax.conv_general_dilated(
            features, layer, (1, 1), "SAME", dimension_numbers=("NHWC", "HWIO", "NHWC")
        )
        features = jax.nn.relu(features)
    outputs = features.reshape(GAME_COUNT, -1) @ weights["head"]
    logits = jnp.where(games.legal_action_mask, outputs[:, 1:], jnp.finfo(outputs.dtype).min)
    return logits, jnp.tanh(outputs[:, 0])


def play_moves(weights: dict[str, Any], _key: Any, moves: Any, games: Any) -> tuple[Any, Any]:
    next_games = jax.vmap(GAME.step)(games, moves)
    logits, values = evaluate_positions(weights, next_games)
    rewards = next_games.rewards[jnp.arange(GAME_COUNT), games.current_player]
    discounts = jnp.where(next_games.terminated, 0.0, -1.0)
    return mctx.RecurrentFnOutput(reward=rewards, discount=discounts, prior_logits=logits, value=values), next_games


def search_moves(weights: dict[str, Any], key: Any, games: Any) -> Any:
    logits, values = evaluate_positions(weights, games)
    root = mctx.RootFnOutput(prior_logits=logits, value=values, embedding=games)
    return mctx.gumbel_muzero_policy(weights, key, root, play_moves, SIMULATION_COUNT).action


def main() -> None:
    weights_key, games_key, search_key = jax.random.split(jax.random.PRNGKey(0), 3)
    weights = initialize_weights(weights_key)
    games = jax.jit(jax.vmap(GAME.init))(jax.random.split(games_key, GAME_COUNT))
    print(jax.jit(search_moves)(weights, search_key, games))


if __name__ == "__main__":
    main()
