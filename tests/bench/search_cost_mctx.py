"""The part of `search_cost` that times the Gumbel search of mctx, with the rules of pgx and a table as its network."""

from __future__ import annotations

import time

import jax
import jax.numpy as jnp
import mctx
import numpy as np
import pgx

#: The games that pgx has too.
PGX_NAMES = {"othello": "othello", "go(board_size=9)": "go_9x9", "hex": "hex", "chess": "chess"}
TREES, OPENING_PLIES, TABLE_ROWS = 128, 24, 251


def measure_mctx(name: str, depth: int) -> float:
    """Return the CPU microseconds per simulation, without the time of compilation."""
    environment, key, generator = pgx.make(PGX_NAMES[name]), jax.random.key(0), np.random.default_rng(0)
    step = jax.jit(jax.vmap(environment.step))
    roots = jax.vmap(environment.init)(jax.random.split(key, TREES))
    for _ in range(OPENING_PLIES):
        roots = step(
            roots, (generator.uniform(1, 2, roots.legal_action_mask.shape) * roots.legal_action_mask).argmax(1)
        )
    keys = jnp.array(generator.integers(1_000, size=roots.observation[0].size), jnp.float32)
    logits = jnp.array(generator.normal(0, 2, (TABLE_ROWS, environment.num_actions)))
    values = jnp.array(generator.normal(0, 0.24, TABLE_ROWS))

    def evaluate(state: pgx.State) -> dict[str, jax.Array]:
        rows = (state.observation.reshape(TREES, -1) @ keys).astype(int) % TABLE_ROWS
        masked_logits = jnp.where(state.legal_action_mask, logits[rows], -1e9)
        return {"prior_logits": masked_logits, "value": jnp.where(state.terminated, 0, values[rows])}

    def expand(_: None, __: jax.Array, action: jax.Array, state: pgx.State) -> tuple[mctx.RecurrentFnOutput, pgx.State]:
        child = step(state, action)
        reward = child.rewards[jnp.arange(TREES), state.current_player]
        discount = jnp.where(child.terminated, 0.0, -1.0)
        return mctx.RecurrentFnOutput(reward=reward, discount=discount, **evaluate(child)), child

    @jax.jit
    def search(state: pgx.State) -> jax.Array:
        root = mctx.RootFnOutput(embedding=state, **evaluate(state))
        return mctx.gumbel_muzero_policy(None, key, root, expand, depth, ~state.legal_action_mask).action

    search(roots).block_until_ready()
    start_s = time.process_time()
    search(roots).block_until_ready()
    return 1e6 * (time.process_time() - start_s) / TREES / depth
