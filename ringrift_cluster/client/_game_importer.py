"""Uploads the files of `games add`, without counting a game twice."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec

from executors.game_records import importer
from executors.game_records.earlier_imports import ImportedFile
from executors.game_records.formats import GameImportError
from executors.storage.durable_files import sha256_of
from ringrift_cluster.client import Client
from ringrift_cluster.protocol.artifacts import MAX_UPLOAD_BYTES
from ringrift_cluster.protocol.base import ALL_ROWS
from statemachine.schema.artifacts import STORE, Artifact
from statemachine.settings.templates import Template


class FileImportResult(msgspec.Struct, frozen=True):
    """The result of importing one file. `left_out` counts skipped games; `reason` explains a rejected file."""

    file: str
    games: int
    left_out: dict[str, int] = {}
    reason: str = ""
    #: The number of games that had been counted before, but whose file was missing from the cluster.
    restored: int = 0
    #: The place of one skipped game for each reason in `left_out`, if the games were converted.
    examples: dict[str, str] = {}


class GameImportSummary(msgspec.Struct, frozen=True):
    files: list[FileImportResult]
    config: str
    games: int
    #: The name of the files in which converted games are stored.
    stored_as: str = ""


class GameImporter:
    """Uploads files that already have the format of a config's games."""

    def __init__(self, client: Client, config: str, template: Template | None, declared_games: int) -> None:
        """`template` is the config's self-play template."""
        self.client = client
        self.config = config
        self.declared_games = declared_games
        stored = client.artifacts(kind="games", config=config, limit=ALL_ROWS).artifacts
        self._missing = _find_missing_files(client, stored)
        #: The games of a file without any holder are lost, so they may be imported again.
        self.earlier = [
            ImportedFile(
                row.name, row.digest, row.size_bytes, row.counts.get("games", 0), partial(client.download, row.digest)
            )
            for row in stored
            if row.holders and not row.job
        ]
        self._inspect_file = partial(
            importer.inspect_game_file,
            config=config,
            rules=template.outputs if template else (),
            seen=set(),
            declared_games=declared_games,
            earlier=self.earlier,
            max_bytes=MAX_UPLOAD_BYTES,
            is_ringrift=template is not None and _is_ringrift_selfplay(template),
        )

    def import_file(self, file: Path, find_defect: Callable[[Path], str] = lambda path: "") -> FileImportResult:
        """Upload the games of one file, unless `find_defect` returns a reason not to."""
        with TemporaryDirectory(prefix="ringrift-games-") as folder:
            try:
                parsed = _match_missing_file(file, self._missing) or self._inspect_file(file, folder=Path(folder))
            except importer.UnknownFormatError as error:
                return FileImportResult(
                    str(file), 0, reason=f"{error}; specify the number of games per file with --games N"
                )
            except GameImportError as error:
                return FileImportResult(str(file), 0, reason=str(error))
            if not parsed.games:
                return FileImportResult(str(file), 0, dict(parsed.left_out))
            if defect := find_defect(parsed.path):
                return FileImportResult(str(file), 0, reason=defect)
            return self._upload_file(file, parsed)

    def _upload_file(self, file: Path, parsed: importer.GameFile) -> FileImportResult:
        name = parsed.name[-256:]
        stored = self.client.add_games(parsed.path, self.config, parsed.games, name=name)
        was_missing = self._missing.pop(stored.digest, None) is not None
        if not stored.new and not was_missing:
            return FileImportResult(str(file), 0, reason="the cluster already has this file")
        download = partial(self.client.download, stored.digest)
        self.earlier.append(ImportedFile(name, stored.digest, stored.size_bytes, parsed.games, download))
        if not stored.new:
            return FileImportResult(str(file), 0, dict(parsed.left_out), restored=parsed.games)
        return FileImportResult(str(file), parsed.games, dict(parsed.left_out))


def _is_ringrift_selfplay(template: Template) -> bool:
    """Return whether a template runs one of RingRift's self-play scripts."""
    in_database = any(rule.distinct == importer.MOVES["rows"] for rule in template.outputs)
    return in_database or any(word.endswith("scripts/run_gpu_selfplay.py") for word in template.argv)


def _find_missing_files(client: Client, files: list[Artifact]) -> dict[str, Artifact]:
    """Return by digest the registered files that no reachable node and no bucket has, as after a restore."""
    # Thousands of files share a few sets of holders, so one request for each set is enough.
    samples = {file.holders: file.digest for file in files}
    is_available = {
        holders: any(holder.startswith(STORE) for holder in holders) or bool(client.artifact(digest).holders)
        for holders, digest in samples.items()
    }
    return {file.digest: file for file in files if not is_available[file.holders]}


def _match_missing_file(file: Path, missing: Mapping[str, Artifact]) -> importer.GameFile | None:
    """Return the file with its registered name and game count, if it is an exact copy of a missing file."""
    if not missing or not file.is_file():
        return None
    # The importer reports an unreadable file.
    with suppress(OSError):
        row = missing.get(sha256_of(file))
        if row is not None and row.counts.get("games"):
            return importer.GameFile(file, row.counts["games"], {}, row.name)
    return None
