"""Compares Connect Four positions searched per CPU second with mctx on pgx, using networks of the same size.

    pip install '.[mctx]'; python -m tests.bench.mctx [--simulations 16] [--games 192] [--rounds 9]

mctx and pgx run on JAX, which compiles the whole search. Both implementations use one thread and untrained networks,
and replace each finished game with a new one. Our search caches network evaluations; mctx does not. The measurements
alternate because the speed of a shared machine varies from second to second.
"""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Iterator
from itertools import islice
from statistics import median

SEED = 1
PLIES = 20
CHANNELS, MAPS, HIDDEN = 32, 16, 32


def ours(simulations: int, games_at_once: int) -> float:
    from executors.workloads import games, players, selfplay
    from executors.workloads.contract import StopSignal
    from executors.workloads.engines import GumbelMcts
    from executors.workloads.nn import net
    from executors.workloads.nn.compiled import Compiled
    from executors.workloads.nn.modelfile import NetSpec

    game = games.load("connect4_2p")
    spec = NetSpec(game.key, CHANNELS, 1)
    weights = {name: value.numpy() for name, value in net.untrained(game, spec, SEED).state_dict().items()}
    engine = GumbelMcts(
        game,
        Compiled(game, weights, spec, 1),
        players.generator(SEED, selfplay.PLAY),
        simulations=simulations,
        considered=16,
        score_scale=0.2,
        foresight=True,
    )
    # Allow enough games that every finished game is replaced by a new one.
    recorder = selfplay.Recorder(game, SEED, 10 * games_at_once)
    generator = players.generator(SEED, selfplay.OPENINGS)
    plies = selfplay.play(
        game, selfplay.Seating(game, [engine]), recorder, 10 * games_at_once, games_at_once, 0, generator, StopSignal()
    )
    began = time.process_time()
    for _ in islice(plies, PLIES):
        pass
    return PLIES * games_at_once / (time.process_time() - began)


def theirs(simulations: int, games_at_once: int) -> Iterator[float]:
    os.environ["XLA_FLAGS"] = "--xla_cpu_multi_thread_eigen=false intra_op_parallelism_threads=1"
    import jax
    import jax.numpy as jnp
    import mctx
    import pgx
    from pgx.experimental import auto_reset

    env = pgx.make("connect_four")
    keys = iter(jax.random.split(jax.random.PRNGKey(SEED), 32))

    def weights(*shape: int) -> jax.Array:
        return 0.05 * jax.random.normal(next(keys), shape)

    kernels = [weights(7, 7, 2, CHANNELS), weights(3, 3, CHANNELS, CHANNELS), weights(3, 3, CHANNELS, CHANNELS)]
    maps, policy = weights(CHANNELS, 2 * MAPS), weights(2 * MAPS)
    hidden, score = weights(2 * MAPS, HIDDEN), weights(HIDDEN)

    def convolve(features: jax.Array, kernel: jax.Array) -> jax.Array:
        return jax.lax.conv_general_dilated(
            features, kernel, (1, 1), "SAME", dimension_numbers=("NHWC", "HWIO", "NHWC")
        )

    def net(state: pgx.State) -> tuple[jax.Array, jax.Array]:
        features = jax.nn.relu(convolve(state.observation.astype(jnp.float32), kernels[0]))
        inner = convolve(jax.nn.relu(convolve(features, kernels[1])), kernels[2])
        both = jax.nn.relu(jax.nn.relu(features + inner) @ maps)
        columns, board = both[..., :MAPS], both[..., MAPS:]
        logits = jnp.concatenate([columns.sum(1), columns.max(1)], -1) @ policy
        pooled = jnp.concatenate([board.mean((1, 2)), board.max((1, 2))], -1)
        value = jnp.tanh(jax.nn.relu(pooled @ hidden) @ score)
        return jnp.where(state.legal_action_mask, logits, jnp.finfo(jnp.float32).min), value

    def step(_: None, key: jax.Array, action: jax.Array, state: pgx.State) -> tuple[mctx.RecurrentFnOutput, pgx.State]:
        mover = state.current_player
        state = jax.vmap(env.step)(state, action)
        logits, value = net(state)
        over = state.terminated
        output = mctx.RecurrentFnOutput(
            reward=state.rewards[jnp.arange(len(mover)), mover],
            discount=jnp.where(over, 0.0, -1.0),
            prior_logits=logits,
            value=jnp.where(over, 0.0, value),
        )
        return output, state

    begin_again = jax.vmap(auto_reset(env.step, env.init))

    @jax.jit
    def ply(state: pgx.State, key: jax.Array) -> pgx.State:
        search, reset = jax.random.split(key)
        logits, value = net(state)
        root = mctx.RootFnOutput(prior_logits=logits, value=value, embedding=state)
        found = mctx.gumbel_muzero_policy(
            None,
            search,
            root,
            step,
            simulations,
            invalid_actions=~state.legal_action_mask,
            max_num_considered_actions=7,
        )
        return begin_again(state, found.action, jax.random.split(reset, games_at_once))

    first = jax.vmap(env.init)(jax.random.split(next(keys), games_at_once))
    jax.block_until_ready(ply(first, next(keys)))  # The first call compiles the search.
    plies = jax.random.split(next(keys), PLIES)
    while True:
        state, began = first, time.process_time()
        for key in plies:
            state = ply(state, key)
        jax.block_until_ready(state)
        yield PLIES * games_at_once / (time.process_time() - began)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--simulations", type=int, default=16)
    parser.add_argument("--games", type=int, default=192, help="at once")
    parser.add_argument("--rounds", type=int, default=9)
    chosen = parser.parse_args()
    print(f"searched positions for each CPU second\n{'ours':>8} {'mctx':>8} {'ratio':>6}")
    ratios = []
    for other in islice(theirs(chosen.simulations, chosen.games), chosen.rounds):
        own = ours(chosen.simulations, chosen.games)
        ratios.append(own / other)
        print(f"{own:>8.0f} {other:>8.0f} {ratios[-1]:>6.1f}", flush=True)
    print(f"{'median':<17} {median(ratios):>6.1f}")


if __name__ == "__main__":
    main()
