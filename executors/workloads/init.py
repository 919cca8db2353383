"""Create an untrained model from a seed: ``python -m executors.workloads.init --config KEY --seed S``."""

from __future__ import annotations

from collections.abc import Sequence

from executors.workloads import games
from executors.workloads._options import add_program_options
from executors.workloads.contract import EXIT_OK, Arguments, Job, StopSignal, WorkloadError, run
from executors.workloads.nn import net
from executors.workloads.nn.modelfile import NetSpec


def parser() -> Arguments:
    """Build the command-line parser for the model initialization workload."""
    arg_parser = Arguments("init", "Create an untrained model from a random seed.")
    arg_parser.add_game()
    add_program_options(arg_parser, "init")
    return arg_parser


def main(arguments: Sequence[str], stop: StopSignal) -> int:
    """Write ``out/model.pt``. The stop signal is ignored because this finishes quickly."""
    args = parser().parse_args(arguments)
    game = games.load(args.config, args.openspiel)
    if game.openspiel and args.lines == "on":
        raise WorkloadError("Line features exist only for the built-in games; use --lines off with --openspiel.")
    if not game.openspiel and args.architecture != 1:
        raise WorkloadError(f"Architecture {args.architecture} exists only for OpenSpiel games; use --architecture 1.")
    job = Job.open(args.job_dir)
    spec = NetSpec.of(game, args.channels, args.blocks, lines=args.lines == "on", architecture=args.architecture)
    net.save(job.out / "model.pt", net.untrained(game, spec, args.seed), 0)
    counts = {"steps": 0, "samples": 0}
    job.progress(counts, force=True)
    job.finish(
        {
            "counts": counts,
            "metrics": {},
            "outputs": [{"path": "model.pt", "kind": "model", "counts": counts}],
        }
    )
    return EXIT_OK


if __name__ == "__main__":
    run(main)
