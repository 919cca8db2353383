"""Measure how busy one self-play job keeps this machine's GPU: ``python -m executors.workloads.benchmark``."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from pathlib import Path

import numpy as np

from executors.workloads import devices, games, players, selfplay
from executors.workloads.contract import EXIT_OK, EXIT_STOPPED, Arguments, StopSignal, real, run, whole
from executors.workloads.engines import sample
from executors.workloads.evaluator import AsyncNetwork, Network
from executors.workloads.games.base import AnyGame, Array, State
from executors.workloads.games.chance import resolve_chance
from executors.workloads.nn.modelfile import MAX_BLOCKS, MAX_CHANNELS, NetSpec

#: Random plies before the measurement. They keep the games apart, so that the cache does not serve most positions.
OPENING_PLIES = 12
#: Batch size at which the network's own speed is measured.
FULL_BATCH = 1024


class CountedNetwork:
    """Counts the calls of a network and the positions that it evaluates."""

    def __init__(self, network: Network) -> None:
        self.network = network
        self.calls = self.positions = 0

    def __call__(self, observation: Array) -> tuple[Array, Array]:
        self.count(observation)
        return self.network(observation)

    def count(self, observation: Array) -> None:
        self.calls += 1
        self.positions += len(observation)


class CountedAsyncNetwork(CountedNetwork):
    network: AsyncNetwork

    def submit(self, observation: Array) -> Callable[[], tuple[Array, Array]]:
        self.count(observation)
        return self.network.submit(observation)


def random_positions(game: AnyGame, count: int, generator: np.random.Generator) -> State:
    """Return ``count`` unfinished positions after up to OPENING_PLIES random plies."""
    state: State = resolve_chance(game, game.start(count), generator)
    for _ in range(OPENING_PLIES):
        state = _continue_games(game, game.step(state, sample(game.legal(state), generator)), generator)
    return state


def _continue_games(game: AnyGame, state: State, generator: np.random.Generator) -> State:
    """Return positions with a player to move. A finished game starts again."""
    positions: State = resolve_chance(game, state, generator)
    finished = np.flatnonzero(game.done(positions))
    positions.put(finished, resolve_chance(game, game.start(len(finished)), generator))
    return positions


def network_speed(network: Network, observation: Array, seconds: float) -> float:
    """Return the positions per second that a network evaluates when a batch is always waiting."""
    submit = network.submit if isinstance(network, AsyncNetwork) else None
    network(observation)
    start, batches = time.perf_counter(), 0
    while not batches or time.perf_counter() - start < seconds:
        if submit is None:
            network(observation)
            batches += 1
        else:
            for result in [submit(observation) for _ in range(8)]:
                result()
                batches += 1
    return batches * len(observation) / (time.perf_counter() - start)


def parser() -> Arguments:
    """Build the command-line parser. The defaults are those of the fleet profile for large boards."""
    arg_parser = Arguments("benchmark", "Compare the speed of one self-play job with the speed of the network alone.")
    arg_parser.add_game()
    arg_parser.add_argument(
        "--model", type=Path, help="model file (default: an untrained network, whose searches are shallower)"
    )
    arg_parser.add_argument("--channels", type=whole(1, MAX_CHANNELS), default=128, help="ignored with --model")
    arg_parser.add_argument("--blocks", type=whole(0, MAX_BLOCKS), default=10, help="ignored with --model")
    arg_parser.add_argument("--batch", type=whole(1, 8192), default=1024, help="number of games played concurrently")
    arg_parser.add_argument("--seconds", type=real(0, 3600), default=30, help="minimum duration of the self-play")
    players.add_engine_arguments(arg_parser, simulations=200, temperature=1.0)
    return arg_parser


def main(arguments: Sequence[str], stop: StopSignal) -> int:
    """Print both speeds and their ratio."""
    args = parser().parse_args(arguments)
    game: AnyGame = games.load(args.config, args.openspiel)
    spec = NetSpec.of(game, args.channels, args.blocks, lines=not game.openspiel)
    network, generator = players.network(args.model or spec, game, args), players.generator(args.seed, selfplay.PLAY)
    print(f"device: {devices.select(args.device).name}", flush=True)
    network_positions_per_s = network_speed(
        network, game.observe(random_positions(game, FULL_BATCH, generator)), args.seconds / 6
    )
    print(f"network alone: {network_positions_per_s:,.0f} positions/s", flush=True)
    counted = CountedAsyncNetwork(network) if isinstance(network, AsyncNetwork) else CountedNetwork(network)
    engine = players.search_engine(game, counted, generator, args)
    state = random_positions(game, args.batch, generator)
    start, plies = time.perf_counter(), 0
    while not plies or time.perf_counter() - start < args.seconds:
        if stop.requested:
            return EXIT_STOPPED
        state = _continue_games(game, game.step(state, engine.decide(state).action), generator)
        plies += 1
    elapsed = time.perf_counter() - start
    share = counted.positions / elapsed / network_positions_per_s
    print(
        f"one self-play job: {counted.positions / elapsed:,.0f} positions/s, "
        f"{plies * args.batch / elapsed:,.0f} moves/s, "
        f"{counted.positions / max(counted.calls, 1):,.0f} positions per call"
    )
    print(f"share of the network's speed: {share:.0%}")
    if isinstance(network, AsyncNetwork) and share:
        print(f"jobs needed to fill this GPU, with one CPU core each: {math.ceil(0.85 / share)}")
    return EXIT_OK


if __name__ == "__main__":
    run(main)
