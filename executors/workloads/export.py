"""Export a model as a standard ONNX file: ``python -m executors.workloads.export MODEL OUT``.

The program prints the description of the inputs and outputs, which is also stored in the file's metadata.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Sequence
from contextlib import redirect_stdout
from pathlib import Path

from executors.storage.durable_files import write_atomically
from executors.workloads import games
from executors.workloads.contract import WorkloadError
from executors.workloads.nn import modelfile
from executors.workloads.nn.portable import build_portable_model, describe_portable_model


def export_model(model_path: str | os.PathLike[str], onnx_path: str | os.PathLike[str]) -> str:
    """Write a model of the built-in programs as an ONNX file, and return its description. Raises WorkloadError."""
    source, target = Path(model_path), Path(onnx_path)
    model = modelfile.read(source)
    if target.exists() and (not target.is_file() or target.samefile(source)):
        raise WorkloadError(
            f"Cannot write {target}: it is the model itself or not a regular file; choose another name."
        )
    game = games.load(model.spec.config, model.spec.openspiel)
    try:
        content = build_portable_model(game, model)
    except (KeyError, ValueError) as error:
        raise WorkloadError(f"The weights in the model {source} do not match its declared architecture.") from error
    try:
        write_atomically(target, content)
    except OSError as error:
        raise WorkloadError(f"Cannot write {target}: {error.strerror}; choose another destination.") from error
    return describe_portable_model(game)


def main(arguments: Sequence[str]) -> None:
    """Export a model and print its description. Raises WorkloadError."""
    parser = argparse.ArgumentParser(prog="python -m executors.workloads.export", allow_abbrev=False)
    parser.add_argument("model", type=Path, help="a model file of the built-in programs")
    parser.add_argument("out", type=Path, help="the ONNX file to write")
    args = parser.parse_args(arguments)
    with redirect_stdout(sys.stderr):  # A user's game may print.
        description = export_model(args.model, args.out)
    print(description)


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except WorkloadError as error:
        sys.exit(str(error))
