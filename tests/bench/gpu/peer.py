"""Prints the moves per second of Gumbel self-play with pgx and mctx: peer.py GAME CHANNELS BLOCKS SIMULATIONS BATCH...

The whole search runs on the GPU. The network has random weights in bfloat16, and the convolutions of the built-in
network with folded normalization, but smaller heads. A finished game is replaced at once, and no game is stored.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

os.environ["XLA_PYTHON_CLIENT_PREALLOCATE"] = "false"

import jax
import jax.numpy as jnp
import mctx
import pgx
from pgx.experimental import auto_reset

POLICY_MAPS = 4
MEASURED_S = 6.0


def draw_weights(env: Any, channels: int, blocks: int) -> Any:
    keys = iter(jax.random.split(jax.random.PRNGKey(0), 4 * blocks + 5))
    rows, columns, planes = env.observation_shape

    def draw(*shape: int) -> Any:
        return (0.03 * jax.random.normal(next(keys), shape)).astype(jnp.bfloat16)

    layers = [(draw(3, 3, inputs, channels), draw(channels)) for inputs in (planes, *[channels] * (2 * blocks))]
    return layers, draw(channels, POLICY_MAPS), draw(rows * columns * POLICY_MAPS, env.num_actions), draw(channels)


def evaluate_positions(weights: Any, state: Any) -> tuple[Any, Any]:
    def convolve(features: Any, kernel: Any, bias: Any) -> Any:
        layouts = "NHWC", "HWIO", "NHWC"
        return jax.lax.conv_general_dilated(features, kernel, (1, 1), "SAME", dimension_numbers=layouts) + bias

    (stem, *layers), maps, policy, value = weights
    features = jax.nn.relu(convolve(state.observation.astype(jnp.bfloat16), *stem))
    for first, second in zip(layers[::2], layers[1::2], strict=True):
        features = jax.nn.relu(features + convolve(jax.nn.relu(convolve(features, *first)), *second))
    logits = ((features @ maps).reshape(len(features), -1) @ policy).astype(jnp.float32)
    values = jnp.tanh(features.mean((1, 2)) @ value).astype(jnp.float32)
    return jnp.where(state.legal_action_mask, logits, -1e30), values


def play_move(env: Any, simulations: int, weights: Any, state: Any, key: Any) -> Any:
    def expand_nodes(weights: Any, _: Any, actions: Any, parents: Any) -> tuple[Any, Any]:
        children = jax.vmap(env.step)(parents, actions)
        logits, values = evaluate_positions(weights, children)
        rewards, is_open = children.rewards[jnp.arange(len(actions)), parents.current_player], 1.0 - children.terminated
        return mctx.RecurrentFnOutput(
            reward=rewards, discount=-is_open, prior_logits=logits, value=values * is_open
        ), children

    logits, values = evaluate_positions(weights, state)
    root, is_illegal = mctx.RootFnOutput(prior_logits=logits, value=values, embedding=state), ~state.legal_action_mask
    actions = mctx.gumbel_muzero_policy(weights, key, root, expand_nodes, simulations, is_illegal).action
    return jax.vmap(auto_reset(env.step, env.init))(state, actions, jax.random.split(key, len(actions)))


def compile_selfplay(env: Any, simulations: int, weights: Any, batch: int) -> tuple[Callable[..., Any], Any]:
    """Return the function that plays a move in each game, and the games after their first move."""
    play = partial(jax.jit(partial(play_move, env, simulations)), weights)
    state = jax.jit(jax.vmap(env.init))(jax.random.split(jax.random.PRNGKey(1), batch))
    return play, jax.block_until_ready(play(state, jax.random.PRNGKey(0)))


def main(game: str, channels: int, blocks: int, simulations: int, *batches: int) -> None:
    env = pgx.make(game)
    compile_batch = partial(compile_selfplay, env, simulations, draw_weights(env, channels, blocks))
    with ThreadPoolExecutor() as threads:
        programs = list(threads.map(compile_batch, batches))
    for batch, (play, state) in zip(batches, programs, strict=True):
        started_s, plies = time.perf_counter(), 0
        while time.perf_counter() - started_s < MEASURED_S:
            plies += 1
            state = jax.block_until_ready(play(state, jax.random.PRNGKey(plies)))
        print(batch, plies * batch / (time.perf_counter() - started_s), jax.default_backend(), flush=True)


if __name__ == "__main__":
    main(sys.argv[1], *map(int, sys.argv[2:]))
