"""Play games against oneself: ``python -m executors.workloads.selfplay --config KEY --games N``."""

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
from executors.workloads.shards import Positions

PLAY, OPENINGS, SEATS = 0, 1, 2
#: play with several engines: one that is drawn for each game, or for each seat
MIXED, DIVERSE = "mixed", "diverse"
SEARCH_SHARE = 0.1  # of each ply's search in what is learnt about the scores: the beliefs of about ten plies count


class Recorder:
    """Keeps the plies of running games and turns finished games into positions."""

    def __init__(self, game: AnyGame, seed: int, count: int) -> None:
        self.game = game
        self.seed = seed
        self._plies = [
            (
                game.observe(game.start(0)),
                np.zeros((0, game.actions), np.float16),
                np.zeros(0, np.int64),
                np.zeros(0, np.int64),
                np.zeros(0, np.float32),
            )
        ]
        self._scores = np.zeros((count, game.players), np.float16)
        self._finished = np.zeros(count, np.bool_)

    def add(self, state: State, decision: Decision, number: Array) -> None:
        """Keep one ply of the games numbered ``number``."""
        belief = np.full(len(number), np.nan) if decision.score is None else decision.score
        self._plies.append(
            (
                self.game.observe(state),
                decision.policy.astype(np.float16),
                self.game.mover(state),
                number,
                belief.astype(np.float32),
            )
        )

    def finish(self, number: Array, scores: Array) -> None:
        self._finished[number] = True
        self._scores[number] = scores

    def drain(self) -> Positions:
        """Take out the positions of all finished games, ordered by game, then ply."""
        observation, policy, mover, number, belief = (np.concatenate(part) for part in zip(*self._plies, strict=True))
        over = self._finished[number]
        self._plies = [(observation[~over], policy[~over], mover[~over], number[~over], belief[~over])]
        order = np.flatnonzero(over)[np.argsort(number[over], kind="stable")]
        game = number[order]
        seats = (np.arange(self.game.players) + mover[order, None]) % self.game.players
        starts = np.flatnonzero(np.diff(game, prepend=-1))
        ply = np.arange(len(game)) - np.repeat(starts, np.diff(np.append(starts, len(game))))
        score = np.take_along_axis(self._scores[game], seats, 1)
        return Positions(
            observation[order],
            policy[order],
            score,
            targets(score.astype(np.float32), belief[order], ply).astype(np.float16),
            game,
            ply.astype(np.int32),
            np.full(len(game), self.seed, np.int64),
        )


def targets(score: Array, belief: Array, ply: Array) -> Array:
    """What to learn about the scores of each position [rows, players], the mover's first.

    ``score`` is the outcome, ``belief`` [rows] what a search expected for the mover. Each ply takes SEARCH_SHARE from
    its own search and the rest from the next ply, the last one from the outcome. So a blunder late in a game says less
    about its beginning. The outcome alone is the target where nobody searched.
    """
    found = score.copy()
    last = np.append(ply[1:] == 0, True)
    for turn in range(int(ply.max(initial=-1)), -1, -1):
        rows = np.flatnonzero((ply == turn) & ~np.isnan(belief))
        later = np.where(last[rows, None], score[rows], np.roll(found[(rows + 1) % len(found)], 1, 1))
        own, others = belief[rows, None], later[:, 1:]
        sums = others.sum(1, keepdims=True)
        parts = np.where(sums > 0, others / np.maximum(sums, 1e-6), 1 / others.shape[1])
        found[rows] = (1 - SEARCH_SHARE) * later + SEARCH_SHARE * np.concatenate([own, (1 - own) * parts], 1)
    return found


def beliefs(score: Array, target: Array, ply: Array) -> Array:
    """What searches expected of each position [rows, players], the mover's part first: the inverse of `targets`.

    NaN where nobody searched.
    """
    last = np.append(ply[1:] == 0, True)
    later = np.where(last[:, None], score, np.roll(np.roll(target, -1, 0), 1, 1))
    found = (target - (1 - SEARCH_SHARE) * later) / SEARCH_SHARE
    return np.where((target == score).all(1, keepdims=True), np.nan, found)


class Seating:
    """The engines of a job, and which of them plays each seat of each game: int64 [games, seats]."""

    def __init__(self, game: AnyGame, engines: Sequence[Engine[State]], seats: Array | None = None) -> None:
        self.game = game
        self.engines = engines
        self.seats = seats

    def decide(self, state: State, number: Array) -> Decision:
        """Play one ply of the games numbered ``number``."""
        if self.seats is None:
            return self.engines[0].decide(state)
        who = self.seats[number, self.game.mover(state)]
        rows = [np.flatnonzero(who == one) for one in np.unique(who)]
        return Decision.joined(rows, [self.engines[who[own[0]]].decide(state.take(own)) for own in rows])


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
    """Play games 0 .. count - 1, ``batch`` at a time, and yield the number finished after each ply.

    Each game begins with 0 to ``opening_plies`` random plies, drawn evenly and not recorded; one that they end
    begins again. A finished game makes room for the next in the queue. Ends early when ``stop`` is requested.
    """
    size = min(batch, count)
    state = game.start(size)
    number = np.arange(size)
    opening = generator.integers(opening_plies + 1, size=count)
    plies = np.zeros(count, np.int64)
    queued, finished = size, 0
    while len(number) and not stop.requested:
        action = sample(game.legal(state), generator)
        opened = np.flatnonzero(plies[number] >= opening[number])
        if len(opened):
            asked = state.take(opened)
            decision = seating.decide(asked, number[opened])
            action[opened] = decision.action
            recorder.add(asked, decision, number[opened])
        state = game.step(state, action)
        plies[number] += 1
        again = np.flatnonzero(game.done(state) & (plies[number] <= opening[number]))
        if len(again):
            state.put(again, game.start(len(again)))
            plies[number[again]] = 0
            opening[number[again]] = generator.integers(opening_plies + 1, size=len(again))
        over = game.done(state)
        if over.any():
            places = np.flatnonzero(over)
            recorder.finish(number[over], game.scores(state.take(over)))
            finished += len(places)
            filled = places[: max(0, count - queued)]
            number[filled] = np.arange(queued, queued + len(filled))
            state.put(filled, game.start(len(filled)))
            queued += len(filled)
            going_on = np.ones_like(over)
            going_on[places[len(filled) :]] = False
            number, state = number[going_on], state.take(going_on)
        yield finished


def parser() -> Arguments:
    """The arguments of this program."""
    found = Arguments("selfplay", "Play games against oneself and write them as training data.")
    found.add_argument("--config", required=True, help="such as connect4_2p")
    found.add_argument("--games", type=whole(1, 1_000_000), default=256)
    found.add_argument(
        "--engine",
        choices=(*NAMES, MIXED, DIVERSE),
        help="default: gumbel-mcts with a model, else random; mixed draws one for each game, diverse for each seat",
    )
    found.add_argument("--model", type=Path, help="default: the untrained network of the seed")
    found.add_argument("--weights", default="", help="of the heuristic: a file; default: its own")
    found.add_argument("--channels", type=whole(1, MAX_CHANNELS), default=32, help="without --model")
    found.add_argument("--blocks", type=whole(0, MAX_BLOCKS), default=1, help="without --model")
    found.add_argument("--batch", type=whole(1, 8192), default=64, help="games in play at a time")
    found.add_argument("--opening-plies", type=whole(0, 64), default=4, help="most random plies at the start")
    found.add_argument("--shard-games", type=whole(1), default=1024, help="least games in a full shard")
    players.add_engine_arguments(found, simulations=32, temperature=1.0)
    return found


def seat(name: str, game: AnyGame, model: Path | NetSpec, chosen: argparse.Namespace) -> Seating:
    """The players of a job: one engine, or several that are drawn for each game or seat."""
    draws = players.generator(chosen.seed, PLAY)
    names = NAMES if name in (MIXED, DIVERSE) else (name,)
    weights = players.read_weights(chosen.weights) if chosen.weights else Weights()
    if weights is None:
        raise WorkloadError(f"The file {chosen.weights} has no weights of a heuristic.")
    engines = [players.engine(one, game, model, draws, chosen, explore=True, weights=weights) for one in names]
    if len(engines) == 1:
        return Seating(game, engines)
    seats = players.generator(chosen.seed, SEATS).integers(len(names), size=(chosen.games, game.players))
    return Seating(game, engines, np.repeat(seats[:, :1], game.players, 1) if name == MIXED else seats)


def main(arguments: Sequence[str], stop: StopSignal) -> int:
    """Write shards and their manifest; on SIGTERM those of the games finished so far."""
    chosen = parser().parse_args(arguments)
    game = games.load(chosen.config)
    name = chosen.engine or ("gumbel-mcts" if chosen.model else "random")
    model = chosen.model or NetSpec(game.key, chosen.channels, chosen.blocks)
    seating = seat(name, game, model, chosen)
    job = Job.open(chosen.job_dir)
    for old in job.out.glob("games-*.npz"):
        old.unlink()
    job.total = {"games": chosen.games}
    job.progress({"games": 0, "positions": 0}, force=True)
    recorder = Recorder(game, chosen.seed, chosen.games)
    outputs: list[dict[str, object]] = []
    written = positions = finished = 0

    def flush() -> None:
        nonlocal written, positions
        drained = recorder.drain()
        count = finished - written
        path = f"games-{len(outputs):05d}.npz"
        shards.write(job.out / path, game.key, drained)
        counts = {"games": count, "positions": len(drained)}
        outputs.append({"path": path, "kind": "games", "counts": counts})
        written, positions = finished, positions + len(drained)

    began = time.monotonic()
    openings = players.generator(chosen.seed, OPENINGS)
    for finished in play(game, seating, recorder, chosen.games, chosen.batch, chosen.opening_plies, openings, stop):
        if finished - written >= chosen.shard_games:
            flush()
        job.progress({"games": finished, "positions": positions})
    if finished > written:
        flush()
    if not outputs:
        raise WorkloadError("Selfplay was stopped before its first game ended; there is nothing to keep.")
    counts = {"games": finished, "positions": positions}
    metrics = {
        "games_per_second": f"{finished / (time.monotonic() - began):.2f}",
        "positions_per_game": f"{positions / finished:.1f}",
        "device": players.device_name(seating.engines, chosen.device),
    }
    manifest = {"config": game.key, "engine": name, "seed": chosen.seed, "counts": counts, "shards": outputs}
    write_atomically(job.out / "manifest.json", json.dumps(manifest, indent=1).encode())
    job.progress(counts, metrics, force=True)
    stopped = {"stopped": True} if finished < chosen.games else {}
    job.finish({"counts": counts, "metrics": metrics, "outputs": outputs, **stopped})
    return EXIT_OK


if __name__ == "__main__":
    run(main)
