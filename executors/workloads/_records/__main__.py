"""Serves one request of `games add` or `games get`; see `executors.game_records.conversion`."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec

from executors.game_records.conversion import (
    ExportRequest,
    ImportRequest,
    Message,
    Request,
    ShardReady,
    SourceReport,
)
from executors.workloads import games, shards
from executors.workloads._records.exporting import export_games
from executors.workloads._records.importing import import_records
from executors.workloads.contract import EXIT_FAILED, EXIT_OK, WorkloadError
from executors.workloads.games.base import AnyGame


def verify_shards(game: AnyGame, paths: list[str]) -> Iterator[SourceReport]:
    for path in paths:
        try:
            yield SourceReport(shards.read_for(Path(path), game).games)
        except WorkloadError as error:
            yield SourceReport(error=str(error).replace(f" {path}", ""))


def serve_request(request: Request) -> Iterator[Message]:
    game = games.load(request.game.key, request.game.openspiel)
    if isinstance(request, ImportRequest):
        return import_records(game, request)
    if isinstance(request, ExportRequest):
        return export_games(game, request)
    return verify_shards(game, request.files)


def main() -> int:
    messages = os.fdopen(os.dup(sys.stdout.fileno()), "wb", buffering=0)
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())  # A user's game may print.
    try:
        for message in serve_request(msgspec.json.Decoder(Request).decode(sys.stdin.buffer.readline())):
            messages.write(msgspec.json.encode(message) + b"\n")
            if isinstance(message, ShardReady) and not sys.stdin.buffer.readline():
                return EXIT_FAILED
    except WorkloadError as error:
        print(error, file=sys.stderr)
        return EXIT_FAILED
    return EXIT_OK


if __name__ == "__main__":
    sys.exit(main())
