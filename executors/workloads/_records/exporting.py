"""Writes the games of shards as records."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import numpy as np

from executors.game_records.conversion import ExportRequest, Message, Progress, SourceReport
from executors.workloads import shards
from executors.workloads._records import formats
from executors.workloads._records.record import SkippedGameError
from executors.workloads._records.replays import choose_replayer
from executors.workloads.contract import WorkloadError
from executors.workloads.games.base import AnyGame
from executors.workloads.shards import Positions


def export_games(game: AnyGame, request: ExportRequest) -> Iterator[Message]:
    """Yield a report for each file. Raises WorkloadError if the format cannot hold the game."""
    record_format = formats.list_formats(game, request.config).get(request.suffix)
    if record_format is None:
        raise WorkloadError(f"{formats.describe_missing_format(game, request.suffix)}.")
    replayer = choose_replayer(game)
    read_bytes = 0
    with Path(request.out_file).open("w", encoding="utf-8") as output:
        for name, player in request.players_by_file.items():
            report = SourceReport()
            try:
                for rows in _split_into_games(shards.read_for(Path(name), game)):
                    output.write(record_format.format_game(replayer.read_played_game(rows), player))
                    report.games += 1
            except (WorkloadError, SkippedGameError) as error:
                report.error = str(error).replace(f" {name}", "")
            read_bytes += Path(name).stat().st_size
            yield Progress(read_bytes)
            yield report


def _split_into_games(positions: Positions) -> Iterator[Positions]:
    starts = np.flatnonzero(np.diff(positions.game, prepend=positions.game[:1] - 1))
    for start, end in pairwise([*starts, len(positions)]):
        yield positions.take(np.arange(start, end))
