"""Converts record files to shards, and reports the games that it skips."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import fields, replace
from itertools import chain
from pathlib import Path
from typing import TextIO

import numpy as np

from executors.game_records.conversion import MOVE_LINES, ImportRequest, Message, Progress, ShardReady, SourceReport
from executors.game_records.formats import GameImportError, describe_unusable_file_type
from executors.storage.compression import DAMAGED_DATA_ERRORS
from executors.workloads import shards
from executors.workloads._records import formats
from executors.workloads._records.move_lists import replay_lines
from executors.workloads._records.record import Reason
from executors.workloads._records.replays import Outcome, choose_replayer, replay_game
from executors.workloads.games.base import AnyGame
from executors.workloads.shards import Positions

#: Converting and training hold a few copies of one shard in memory.
SHARD_BYTES = 24 << 20
_GAMES_PER_PROGRESS = 200
#: Other levels take longer than replaying the games.
_COMPRESSION_LEVEL = 1
UNREADABLE_FILES = "unreadable files"


class _Importer:
    def __init__(self, game: AnyGame, request: ImportRequest) -> None:
        self._game = game
        self._formats = formats.list_formats(game)
        self._replayer = choose_replayer(game)
        self._shard_path = Path(request.shard_file)
        self._earlier_fingerprints = np.sort(np.fromfile(request.fingerprint_file, "<i8"))
        self._fingerprints: set[int] = set()
        self._pending_games: list[Positions] = []
        self._pending_bytes = 0
        self._finished_bytes = 0
        self._game_count = 0

    def import_source(self, paths: list[Path]) -> Iterator[Message]:
        report = SourceReport()
        for path in paths:
            try:
                yield from self._import_file(path, report)
            except (GameImportError, OSError, UnicodeError, *DAMAGED_DATA_ERRORS) as error:
                reason = getattr(error, "strerror", None) or str(error)
                if len(paths) == 1:
                    report.error = reason
                else:
                    report.count_skipped(UNREADABLE_FILES, f"{path}: {reason}")
        yield report

    def _import_file(self, path: Path, report: SourceReport) -> Iterator[Message]:
        if problem := describe_unusable_file_type(path):
            raise GameImportError(problem)
        with ExitStack() as open_files:
            file = open_files.enter_context(path.open("rb"))
            stream, suffix = formats.open_text(file, path.name)
            open_files.enter_context(stream)
            if suffix not in self._formats:
                raise GameImportError(formats.describe_missing_format(self._game, suffix))
            for outcome in self._replay_games(stream, suffix):
                self._count_outcome(outcome, path, report)
                if self._pending_bytes >= SHARD_BYTES:
                    yield from self.write_shard()
                self._game_count += 1
                if self._game_count % _GAMES_PER_PROGRESS == 0:
                    yield Progress(self._finished_bytes + file.tell())
            self._finished_bytes += file.tell()

    def _replay_games(self, stream: TextIO, suffix: str) -> Iterator[Outcome]:
        record_format = self._formats[suffix]
        entries = record_format.split_games(stream)
        first_entry = next(entries, None)
        if first_entry is None:
            raise GameImportError("the file has no games")
        entries = chain([first_entry], entries)
        if suffix == MOVE_LINES:
            return replay_lines(self._replayer, entries)
        return (replay_game(self._replayer, record_format.parse_game, place, text) for place, text in entries)

    def _count_outcome(self, outcome: Outcome, path: Path, report: SourceReport) -> None:
        place, positions, fingerprint = f"{path}, {outcome.place}", outcome.positions, outcome.fingerprint
        if outcome.error is not None or positions is None:
            assert outcome.error is not None
            report.count_skipped(outcome.error.reason, f"{place}: {outcome.error}")
        elif fingerprint in self._fingerprints:
            report.count_skipped(Reason.DUPLICATE, place)
        elif self._was_imported(fingerprint):
            self._fingerprints.add(fingerprint)
            report.count_skipped(Reason.IMPORTED, place)
        else:
            self._fingerprints.add(fingerprint)
            report.games += 1
            # The seed identifies a game. It also decides whether training holds the game back for validation.
            game_number = len(self._pending_games)
            self._pending_games.append(
                replace(positions, game=positions.game + game_number, seed=positions.seed + fingerprint)
            )
            self._pending_bytes += sum(getattr(positions, field.name).nbytes for field in fields(positions))

    def _was_imported(self, fingerprint: int) -> bool:
        index = self._earlier_fingerprints.searchsorted(fingerprint)
        return fingerprint in self._earlier_fingerprints[index : index + 1]

    def write_shard(self) -> Iterator[ShardReady]:
        """Write the pending games, and read them again as training will."""
        if not self._pending_games:
            return
        game, positions = self._game, Positions.join(self._pending_games)
        self._pending_games, self._pending_bytes = [], 0
        shards.write(
            self._shard_path,
            game.key,
            positions,
            game.openspiel,
            has_chance=game.has_chance,
            compression_level=_COMPRESSION_LEVEL,
        )
        del positions
        yield ShardReady(shards.read_for(self._shard_path, game).games)


def import_records(game: AnyGame, request: ImportRequest) -> Iterator[Message]:
    importer = _Importer(game, request)
    for paths in request.sources:
        yield from importer.import_source([Path(os.fsdecode(path)) for path in paths])
    yield from importer.write_shard()
