"""Play a model of Go, Hex or Othello over the Go Text Protocol (GTP), on standard input and output."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Sequence
from pathlib import Path

from executors.workloads.contract import WorkloadError, whole
from executors.workloads.gtp.engine import GtpEngine
from executors.workloads.gtp.protocol import serve_commands
from executors.workloads.trained_model import DEFAULT_SIMULATIONS, MAX_SIMULATIONS, TrainedModel


def main(arguments: Sequence[str]) -> None:
    """Respond to commands until `quit` or the end of the input. Raises WorkloadError."""
    parser = argparse.ArgumentParser(prog="python -m executors.workloads.gtp", description=__doc__, allow_abbrev=False)
    parser.add_argument("model", type=Path, help="a file from `ringrift-node models get` or `models export`")
    parser.add_argument(
        "--simulations",
        type=whole(1, MAX_SIMULATIONS),
        default=DEFAULT_SIMULATIONS,
        help="simulations per move, unless the clock allows fewer (default: %(default)s)",
    )
    parser.add_argument("--seed", type=whole(0), help="vary the moves as in self-play (default: always the best move)")
    args = parser.parse_args(arguments)
    with os.fdopen(os.dup(sys.stdout.fileno()), "w", encoding="utf-8", errors="replace") as responses:
        # Anything that a library prints would corrupt the protocol.
        os.dup2(sys.stderr.fileno(), sys.stdout.fileno())
        engine = GtpEngine(TrainedModel(args.model.expanduser(), args.seed), args.model.name, args.simulations)
        lines = (line.decode(errors="replace") for line in sys.stdin.buffer)
        for response in serve_commands(engine.commands, lines):
            responses.write(response)
            responses.flush()


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except WorkloadError as error:
        sys.exit(str(error))
    except BrokenPipeError, KeyboardInterrupt:
        sys.exit(1)
