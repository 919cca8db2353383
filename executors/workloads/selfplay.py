"""Generate self-play games: ``python -m executors.workloads.selfplay --config KEY --games N``."""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np

from executors.engines.names import BASELINES
from executors.storage.durable_files import write_atomically
from executors.workloads import devices, games, players, search_processes, shards
from executors.workloads._options import add_program_options
from executors.workloads._outcomes import OutcomeCounter, sum_outcome_reports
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
from executors.workloads.evaluator import Network
from executors.workloads.games.base import AnyGame, Array, State
from executors.workloads.games.chance import find_chance, pick_outcomes
from executors.workloads.nn.modelfile import MAX_BLOCKS, MAX_CHANNELS, NetSpec
from executors.workloads.recorder import (
    Recorder,
)
from executors.workloads.shared_network import Message, MessageKind

PLAY, OPENINGS, SEATS = 0, 1, 2
STREAMS_PER_PROCESS = 3
#: With fewer search processes, the main process searches.
SHARED_NETWORK_FROM = 2
#: Modes with several engines: MIXED picks a random engine for each game, and DIVERSE picks one for each seat.
MIXED, DIVERSE = "mixed", "diverse"


@dataclass(frozen=True, slots=True)
class Share:
    """The part of a job that one of its search processes plays. By default, it is the whole job."""

    index: int = 0
    processes: int = 1

    def list_game_numbers(self, job_games: int) -> range:
        return search_processes.split_games(job_games, self.processes)[self.index]

    def create_generator(self, seed: int, stream: int) -> np.random.Generator:
        return players.generator(seed, stream + STREAMS_PER_PROCESS * self.index)

    def name_shard(self, earlier_shards: int) -> str:
        return f"games-{earlier_shards * self.processes + self.index:05d}.npz"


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
    outcomes: OutcomeCounter | None = None,
) -> Iterator[int]:
    """Play games 0 to count - 1, ``batch`` at a time, and yield the number of finished games after each ply.

    Each game starts with a uniformly chosen number of random moves, from 0 to ``opening_plies``, which are not
    recorded. A game that ends during these moves is restarted. When a game finishes, the next game takes its slot in
    the batch. Finished games are also counted in ``outcomes``. Returns early if ``stop`` is requested.
    """
    size = min(batch, count)
    state = game.start(size)
    game_ids = np.arange(size)
    opening_lengths = generator.integers(opening_plies + 1, size=count)
    plies = np.zeros(count, np.int64)
    queued, finished = size, 0
    while len(game_ids) and not stop.requested:
        # The other games wait for the chance events, so that each search gets the whole batch.
        if len(chance_slots := np.flatnonzero(find_chance(state))):
            chance_nodes = state.take(chance_slots)
            action = pick_outcomes(chance_nodes, generator.random(len(chance_slots)))
            recorder.add_outcomes(chance_nodes, action, game_ids[chance_slots])
            state.put(chance_slots, game.step(chance_nodes, action))
        else:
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
            final_state = state.take(is_over)
            scores = game.scores(final_state)
            recorder.finish(game_ids[is_over], scores)
            if outcomes is not None:
                outcomes.add_games(final_state, scores, plies[game_ids[is_over]])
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
    add_program_options(arg_parser, "selfplay")
    return arg_parser


def seat(
    name: str, game: AnyGame, model: Path | NetSpec | Network, chosen: argparse.Namespace, share: Share = Share()
) -> Seating:
    """Create the engines for a job. In the mixed and diverse modes, assign them randomly to games or seats."""
    generator = share.create_generator(chosen.seed, PLAY)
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
    game_count = len(share.list_game_numbers(chosen.games))
    seats = share.create_generator(chosen.seed, SEATS).integers(len(names), size=(game_count, game.players))
    return Seating(game, engines, np.repeat(seats[:, :1], game.players, 1) if name == MIXED else seats)


def choose_engine_name(args: argparse.Namespace) -> str:
    name: str = args.engine or ("gumbel-mcts" if args.model else "random")
    return name


def choose_process_count(args: argparse.Namespace, device: devices.Device) -> int:
    """Return the number of search processes. On a CPU, the network is the bottleneck, so more would not help."""
    cores = 1 if device is devices.CPU else search_processes.count_job_cores()
    processes: int = min(args.processes or search_processes.count_processes_for_cores(cores), args.games)
    return processes


def play_share(
    game: AnyGame, seating: Seating, args: argparse.Namespace, share: Share, out_dir: Path, stop: StopSignal
) -> Iterator[Message]:
    """Play the games of one search process and write them to shards. Report each ply, shard and outcome."""
    numbers = share.list_game_numbers(args.games)
    recorder = Recorder(game, args.seed, len(numbers))
    finished = written = shard_count = 0

    def write_shard() -> Message:
        nonlocal written, shard_count
        positions = recorder.drain()
        positions = replace(positions, game=positions.game + numbers.start)
        path = out_dir / share.name_shard(shard_count)
        shards.write(path, game.key, positions, game.openspiel, has_chance=game.has_chance)
        report = Message(MessageKind.SHARD, finished - written, len(positions))
        written = finished
        shard_count += 1
        return report

    openings = share.create_generator(args.seed, OPENINGS)
    outcomes = OutcomeCounter()
    plies = play(game, seating, recorder, len(numbers), args.batch, args.opening_plies, openings, stop, outcomes)
    for finished in plies:
        if finished - written >= args.shard_games:
            yield write_shard()
        yield Message(MessageKind.PROGRESS, finished)
    if finished > written:
        yield write_shard()
    yield from outcomes.build_reports()


def _collect_reports(
    job: Job, processes: int, reports: Iterator[tuple[int, Message]]
) -> tuple[dict[str, int], list[dict[str, object]], list[Message]]:
    """Write the job's progress until all search processes have ended. Return its counts, outputs and outcomes."""
    finished_games = [0] * processes
    shard_counts = [0] * processes
    counts = {"games": 0, "positions": 0}
    outputs: dict[str, dict[str, object]] = {}
    outcome_reports = []
    for index, report in reports:
        if report.kind == MessageKind.OUTCOME:
            outcome_reports.append(report)
            continue
        if report.kind == MessageKind.PROGRESS:
            finished_games[index] = report.games
            job.progress({"games": sum(finished_games), "positions": counts["positions"]})
            continue
        path = Share(index, processes).name_shard(shard_counts[index])
        outputs[path] = {
            "path": path,
            "kind": "games",
            "counts": {"games": report.games, "positions": report.positions},
        }
        shard_counts[index] += 1
        counts["games"] += report.games
        counts["positions"] += report.positions
    return counts, [outputs[path] for path in sorted(outputs)], outcome_reports


def main(arguments: Sequence[str], stop: StopSignal) -> int:
    """Play the games and write the shards and their manifest. On SIGTERM, write the games finished so far."""
    args = parser().parse_args(arguments)
    game = games.load(args.config, args.openspiel)
    name = choose_engine_name(args)
    model = args.model or NetSpec.of(game, args.channels, args.blocks)
    network = None if name in BASELINES else players.network(model, game, args)
    # With several processes, these engines do not play. Creating them reports an invalid argument only once.
    seating = seat(name, game, network or model, args)
    device = devices.select(args.device if network else "cpu")
    processes = choose_process_count(args, device)
    job = Job.open(args.job_dir)
    for stale_shard in job.out.glob("games-*.npz"):
        stale_shard.unlink()
    job.total = {"games": args.games}
    job.progress({"games": 0, "positions": 0}, force=True)
    start_time = time.monotonic()
    if processes < SHARED_NETWORK_FROM:
        reports = ((0, report) for report in play_share(game, seating, args, Share(), job.out, stop))
    else:
        shares = search_processes.split_games(args.games, processes)
        reports = search_processes.run_search_processes(game, network, arguments, shares, stop)
    try:
        with closing(reports):
            counts, outputs, outcome_reports = _collect_reports(job, processes, reports)
    except search_processes.SearchProcessError as error:
        print(error, file=sys.stderr)
        return error.exit_code
    if not outputs:
        raise WorkloadError("Self-play was stopped before any game finished, so it has no output.")
    metrics = {
        "games_per_second": f"{counts['games'] / (time.monotonic() - start_time):.2f}",
        "positions_per_game": f"{counts['positions'] / counts['games']:.1f}",
        **device.build_metrics(),
        "search_processes": str(processes),
    }
    manifest = {"config": game.key, "engine": name, "seed": args.seed, "counts": counts, "shards": outputs}
    write_atomically(job.out / "manifest.json", json.dumps(manifest, indent=1).encode())
    job.progress(counts, metrics, force=True)
    # After a stop signal, even a complete result counts only with this field.
    stopped = {"stopped": True} if stop.requested or counts["games"] < args.games else {}
    result_counts = counts | sum_outcome_reports(outcome_reports, game.players)
    job.finish({"counts": result_counts, "metrics": metrics, "outputs": outputs, **stopped})
    return EXIT_OK


if __name__ == "__main__":
    run(main)
