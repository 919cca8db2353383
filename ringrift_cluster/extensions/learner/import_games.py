"""The part of `games add` for a config of the built-in trainer: converts game records, and verifies shards."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import replace

from executors.game_records import importer
from executors.game_records.conversion import (
    RECORD_SUFFIXES,
    SHARD_SUFFIX,
    ImportRequest,
    Progress,
    ShardReady,
    SourceReport,
    VerifyRequest,
)
from executors.game_records.formats import COMPRESSED_SUFFIXES, describe_unusable_file_type
from executors.text.plurals import format_count
from ringrift_cluster.cli.core.exit_codes import EXIT_UNAVAILABLE, EXIT_USAGE, fail
from ringrift_cluster.cli.render.progress import format_progress_bar, show_progress
from ringrift_cluster.client import NotFound
from ringrift_cluster.client._game_importer import FileImportResult, GameImporter, GameImportSummary
from ringrift_cluster.extensions.learner.record_converter import Converter, LearnedGame, open_converter

#: The extensions of the files that are taken from a directory.
_SUFFIXES = (*RECORD_SUFFIXES, ".sgfs", SHARD_SUFFIX)
_OTHER_FILES = "files of other types"
_OTHER_DIRECTORIES = "directories that are unreadable or above the given one"
_MAX_NAME_LENGTH = 200
#: These paths mean another file in the converter's process.
_DESCRIPTOR_PATHS = ("/dev/stdin", "/dev/fd", "/proc/self/fd")


@dataclass(frozen=True, slots=True)
class _Source:
    """The record files of one argument of the command."""

    path: Path
    files: list[Path]
    ignored_files: list[Path]


def import_learner_games(game_importer: GameImporter, learned: LearnedGame, paths: Sequence[Path]) -> GameImportSummary:
    shard_paths, sources, results = list[Path](), list[_Source](), list[FileImportResult]()
    for argument in paths:
        if problem := describe_unusable_file_type(argument):
            results.append(FileImportResult(str(argument), 0, reason=problem))
            continue
        path = argument.resolve() if any(map(argument.is_relative_to, _DESCRIPTOR_PATHS)) else argument
        files = sorted(_iter_files(path)) if path.is_dir() else [path]
        ignored_files = [file for file in files if file != path and _find_suffix(file) not in _SUFFIXES]
        is_shard = {file: _is_shard(file) for file in sorted(set(files) - set(ignored_files))}
        shard_paths += [file for file in is_shard if is_shard[file]]
        if not is_shard:
            results.append(FileImportResult(str(path), 0, reason=f"no file ends in {', '.join(_SUFFIXES)}"))
        elif not all(is_shard.values()):
            sources.append(_Source(path, [file for file in is_shard if not is_shard[file]], ignored_files))
    if sources and game_importer.declared_games:
        raise fail(f"the games of {sources[0].path} are counted when they are replayed; omit --games.", EXIT_USAGE)
    stored_name = ""
    if not sources and learned.describe_missing_libraries():
        # Adding shards does not require the libraries. Their checksums are still verified.
        results += map(game_importer.import_file, shard_paths)
    else:
        with open_converter(game_importer.client, learned) as converter:
            results += (game_importer.import_file(path, _build_verifier(converter)) for path in shard_paths)
            if sources:
                stored_name = _choose_stored_name([source.path for source in sources])
                results += _import_records(game_importer, converter, sources, stored_name)
    return GameImportSummary(results, game_importer.config, sum(result.games for result in results), stored_name)


def _iter_files(directory: Path) -> Iterator[Path]:
    """Yield the files below a directory, except hidden ones. Exit if a directory cannot be read.

    Each linked directory is read once. A link that cannot be followed is yielded, so that the summary reports it.
    """
    ancestors = directory.resolve().parents
    visited_directories: set[Path] = set()
    roots = [directory]
    while roots:
        root = roots.pop(0)
        errors: list[OSError] = []
        for parent, directory_names, file_names in os.walk(root, onerror=errors.append):
            real_parent = Path(parent).resolve()
            # A link to an ancestor would import the directory's neighbours, which the user has not named.
            if real_parent in ancestors:
                yield Path(parent)
            if real_parent in ancestors or real_parent in visited_directories:
                directory_names.clear()
                continue
            visited_directories.add(real_parent)
            directory_names[:] = sorted(name for name in directory_names if not name.startswith("."))
            roots += filter(Path.is_symlink, (Path(parent, name) for name in directory_names))
            yield from (Path(parent, name) for name in file_names if not name.startswith("."))
        if errors and root == directory:
            raise fail(f"cannot read {errors[0].filename} ({errors[0].strerror}).", EXIT_USAGE)
        yield from (Path(error.filename) for error in errors)


def _find_suffix(path: Path) -> str:
    return (path.with_suffix("") if path.suffix.lower() in COMPRESSED_SUFFIXES else path).suffix.lower()


def _is_shard(path: Path) -> bool:
    suffix = _find_suffix(path)
    return suffix == SHARD_SUFFIX or (suffix not in _SUFFIXES and path.is_file() and importer.is_npz_shard(path))


def _build_verifier(converter: Converter) -> Callable[[Path], str]:
    def describe_read_error(path: Path) -> str:
        (report,) = converter.send_request(VerifyRequest(converter.game, [str(path)]))
        assert isinstance(report, SourceReport)
        return report.error and f"training could not read the file: {report.error.removesuffix('.')}"

    return describe_read_error


def _choose_stored_name(paths: list[Path]) -> str:
    """Return the name of all shards of this import. They combine the games of many small files."""
    name = Path(os.path.commonpath([path.absolute() for path in paths])).resolve().name or "games"
    return name.encode(errors="replace").decode()[-_MAX_NAME_LENGTH:] + SHARD_SUFFIX


def _import_records(
    game_importer: GameImporter, converter: Converter, sources: list[_Source], stored_name: str
) -> list[FileImportResult]:
    shard_path, fingerprint_path = converter.folder / "shard.npz", converter.folder / "fingerprints"
    file_names = [[os.fsencode(file) for file in source.files] for source in sources]
    total_bytes = sum(file.stat().st_size for source in sources for file in source.files if file.is_file())
    reports: list[SourceReport] = []
    stored_games = uncounted_games = 0
    with show_progress() as show_lines:
        _collect_fingerprints(game_importer, shard_path, fingerprint_path, show_lines)
        request = ImportRequest(converter.game, file_names, str(fingerprint_path), str(shard_path))
        for message in converter.send_request(request):
            if isinstance(message, Progress):
                bar = format_progress_bar(message.read_bytes, total_bytes)
                show_lines(f"{bar}, {format_count(stored_games, 'game')} stored")
            elif isinstance(message, ShardReady):
                stored = game_importer.client.add_games(
                    shard_path, game_importer.config, message.games, name=stored_name
                )
                stored_games += message.games
                uncounted_games += 0 if stored.new else message.games
            else:
                reports.append(message)
    results = []
    for source, report in zip(sources, reports, strict=True):
        for file in source.ignored_files:
            report.count_skipped(_OTHER_DIRECTORIES if file.is_dir() else _OTHER_FILES, str(file))
        # The cluster had counted the games of a lost file before.
        restored_games = min(uncounted_games, report.games)
        uncounted_games -= restored_games
        result = FileImportResult(str(source.path), report.games - restored_games, report.left_out, report.error)
        results.append(replace(result, restored=restored_games, examples=report.examples))
    return results


def _collect_fingerprints(
    game_importer: GameImporter, draft: Path, fingerprint_path: Path, show_lines: Callable[..., None]
) -> None:
    """Write the fingerprints of the games that earlier imports have stored. Exit if some cannot be read."""
    with fingerprint_path.open("wb") as output:
        for number, file in enumerate(game_importer.earlier):
            show_lines(f"{format_progress_bar(number, len(game_importer.earlier))} of the earlier imports compared")
            try:
                file.download(draft)
            except NotFound:
                raise fail(
                    f"cannot compare the games with the earlier import {file.name!r}, which no reachable node has; "
                    f"retry later, or run `ringrift-node games remove {game_importer.config} {file.digest[:12]}`.",
                    EXIT_UNAVAILABLE,
                ) from None
            output.write(importer.read_distinct_seeds(draft))
