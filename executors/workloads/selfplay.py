"""Generate self-play games: ``python -m executors.workloads.selfplay --config KEY --games N``."""

from __future__ import annotations

import argparse
import json
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import numpy as np

from executors.storage.durable_files import write_atomically
from executors.workloads import games, players, shards
from executors.workloads.contract import (
    EXIT_OK,
    Arguments,
    Job,
    StopSignal,
    WorkloadError,
    run,
    whole,
)
from executors.workloads.engines import NAMES, Decision, Engine, Weights, sample
from executors.workloads.games.base import AnyGame, Array, State
from executors.workloads.nn.modelfile import MAX_BLOCKS, MAX_CHANNELS, NetSpec
from executors.workloads.recorder import (  # noqa: F401 - 0.3.0 exported these
    SEARCH_SHARE,
    Recorder,
    beliefs,
    targets,
)
from executors.workloads.shards import Positions  # noqa: F401 - 0.3.0 exported it

PLAY, OPENINGS, SEATS = 0, 1, 2
#: Modes with several engines: MIXED picks a random engine for each game, and DIVERSE picks one for each seat.
MIXED, DIVERSE = "mixed", "diverse"


class Seating:
    """The engines of a job. ``seats``, int64 [games, seats], is the index of the engine that plays each seat."""

    def __init__(self, game: AnyGame, engines: Sequence[Engine[State]], seats: Array | None = None) -> None:
        self.game = game
        self.engines = engines
        self.seats = seats

    def decide(self, state: State, number: Array) -> Decision:
        """Choose an action for each game whose ID is in ``number``."""
        if self.seats is None:
            return self.engines[0].decide(state)
        engine_ids = self.seats[number, self.game.mover(state)]
        rows = [np.flatnonzero(engine_ids == engine_id) for engine_id in np.unique(engine_ids)]
        return Decision.joined(
            rows, [self.engines[engine_ids[engine_rows[0]]].decide(state.take(engine_rows)) for engine_rows in rows]
        )


def play(
    game: AnyGame,
    seating: Seating,
    recorder: Recorder,
    count: int,
    batch: int,
    opening_plies: int,
    generator: np.random.Generator,
    stop: StopSignal,
) -> Iterator[int]:
    """Play games 0 to count - 1, ``batch`` at a time, and yield the number of finished games after each ply.

    Each game starts with a uniformly chosen number of random plies, from 0 to ``opening_plies``, which are not
    recorded. A game that ends during these plies is restarted. When a game finishes, the next game takes its slot in
    the batch. Returns early if ``stop`` is requested.
    """
    size = min(batch, count)
    state = game.start(size)
    game_ids = np.arange(size)
    opening_lengths = generator.integers(opening_plies + 1, size=count)
    plies = np.zeros(count, np.int64)
    queued, finished = size, 0
    while len(game_ids) and not stop.requested:
        action = sample(game.legal(state), generator)
        past_opening = np.flatnonzero(plies[game_ids] >= opening_lengths[game_ids])
        if len(past_opening):
            engine_positions = state.take(past_opening)
            decision = seating.decide(engine_positions, game_ids[past_opening])
            action[past_opening] = decision.action
            recorder.add(engine_positions, decision, game_ids[past_opening])
        state = game.step(state, action)
        plies[game_ids] += 1
        restart_slots = np.flatnonzero(game.done(state) & (plies[game_ids] <= opening_lengths[game_ids]))
        if len(restart_slots):
            state.put(restart_slots, game.start(len(restart_slots)))
            plies[game_ids[restart_slots]] = 0
            opening_lengths[game_ids[restart_slots]] = generator.integers(opening_plies + 1, size=len(restart_slots))
        is_over = game.done(state)
        if is_over.any():
            free_slots = np.flatnonzero(is_over)
            recorder.finish(game_ids[is_over], game.scores(state.take(is_over)))
            finished += len(free_slots)
            refilled_slots = free_slots[: max(0, count - queued)]
            game_ids[refilled_slots] = np.arange(queued, queued + len(refilled_slots))
            state.put(refilled_slots, game.start(len(refilled_slots)))
            queued += len(refilled_slots)
            active = np.ones_like(is_over)
            active[free_slots[len(refilled_slots) :]] = False
            game_ids, state = game_ids[active], state.take(active)
        yield finished


def parser() -> Arguments:
    """Build the command-line parser for the self-play workload."""
    arg_parser = Arguments("selfplay", "Generate self-play games and write them as training data.")
    arg_parser.add_game()
    arg_parser.add_argument("--games", type=whole(1, 1_000_000), default=256)
    arg_parser.add_argument(
        "--engine",
        choices=(*NAMES, MIXED, DIVERSE),
        help="engine that plays the games (default: gumbel-mcts with --model, otherwise random); "
        "mixed picks a random engine for each game, and diverse picks one for each seat",
    )
    arg_parser.add_argument("--model", type=Path, help="model file (default: an untrained network created from --seed)")
    arg_parser.add_argument(
        "--weights", default="", help="weights file for the heuristic engine (default: built-in weights)"
    )
    arg_parser.add_argument(
        "--channels", type=whole(1, MAX_CHANNELS), default=32, help="network width; ignored with --model"
    )
    arg_parser.add_argument(
        "--blocks", type=whole(0, MAX_BLOCKS), default=1, help="number of residual blocks; ignored with --model"
    )
    arg_parser.add_argument("--batch", type=whole(1, 8192), default=64, help="number of games played concurrently")
    arg_parser.add_argument(
        "--opening-plies", type=whole(0, 64), default=4, help="maximum number of random opening plies"
    )
    arg_parser.add_argument(
        "--shard-games", type=whole(1), default=1024, help="minimum number of games in each shard except the last"
    )
    players.add_engine_arguments(arg_parser, simulations=32, temperature=1.0)
    return arg_parser


def seat(name: str, game: AnyGame, model: Path | NetSpec, chosen: argparse.Namespace) -> Seating:
    """Create the engines for a job. In the mixed and diverse modes, assign them randomly to games or seats."""
    generator = players.generator(chosen.seed, PLAY)
    names = NAMES if name in (MIXED, DIVERSE) else (name,)
    weights = players.read_weights(chosen.weights) if chosen.weights else Weights()
    if weights is None:
        raise WorkloadError(f"The file {chosen.weights} does not contain heuristic weights.")
    engines = [
        players.engine(engine_name, game, model, generator, chosen, explore=True, weights=weights)
        for engine_name in names
    ]
    if len(engines) == 1:
        return Seating(game, engines)
    seats = players.generator(chosen.seed, SEATS).integers(len(names), size=(chosen.games, game.players))
    return Seating(game, engines, np.repeat(seats[:, :1], game.players, 1) if name == MIXED else seats)


def main(arguments: Sequence[str], stop: StopSignal) -> int:
    """Play the games and write the shards and their manifest. On SIGTERM, write the games finished so far."""
    args = parser().parse_args(arguments)
    game = games.load(args.config, args.openspiel)
    name = args.engine or ("gumbel-mcts" if args.model else "random")
    model = args.model or NetSpec.of(game, args.channels, args.blocks)
    seating = seat(name, game, model, args)
    job = Job.open(args.job_dir)
    for stale_shard in job.out.glob("games-*.npz"):
        stale_shard.unlink()
    job.total = {"games": args.games}
    job.progress({"games": 0, "positions": 0}, force=True)
    recorder = Recorder(game, args.seed, args.games)
    outputs: list[dict[str, object]] = []
    written = positions = finished = 0

    def flush() -> None:
        nonlocal written, positions
        shard_positions = recorder.drain()
        count = finished - written
        path = f"games-{len(outputs):05d}.npz"
        shards.write(job.out / path, game.key, shard_positions, game.openspiel)
        counts = {"games": count, "positions": len(shard_positions)}
        outputs.append({"path": path, "kind": "games", "counts": counts})
        written, positions = finished, positions + len(shard_positions)

    start_time = time.monotonic()
    openings = players.generator(args.seed, OPENINGS)
    for finished in play(game, seating, recorder, args.games, args.batch, args.opening_plies, openings, stop):
        if finished - written >= args.shard_games:
            flush()
        job.progress({"games": finished, "positions": positions})
    if finished > written:
        flush()
    if not outputs:
        raise WorkloadError("Self-play was stopped before any game finished, so it has no output.")
    counts = {"games": finished, "positions": positions}
    metrics = {
        "games_per_second": f"{finished / (time.monotonic() - start_time):.2f}",
        "positions_per_game": f"{positions / finished:.1f}",
        "device": players.device_name(seating.engines, args.device),
    }
    manifest = {"config": game.key, "engine": name, "seed": args.seed, "counts": counts, "shards": outputs}
    write_atomically(job.out / "manifest.json", json.dumps(manifest, indent=1).encode())
    job.progress(counts, metrics, force=True)
    stopped = {"stopped": True} if finished < args.games else {}
    job.finish({"counts": counts, "metrics": metrics, "outputs": outputs, **stopped})
    return EXIT_OK


if __name__ == "__main__":
    run(main)
