"""Operations that download the outputs of work items, and the games of a config or a test."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path, PurePosixPath
from typing import BinaryIO, Literal, TypeVar

from ringrift_cluster.client.destinations import is_stream, resolve_symlinks, write_via_draft_file
from ringrift_cluster.client.errors import Invalid, NotFound
from ringrift_cluster.client.operations.files import stream_artifact
from ringrift_cluster.client.operations.operation import OperationGroup, operation
from ringrift_cluster.client.session import Flow, Session
from ringrift_cluster.protocol.games import GamesFile, GamesFiles, GamesFilter
from ringrift_cluster.protocol.outputs import Downloaded, OutputFile, OutputFilter, OutputList
from ringrift_cluster.protocol.problems import ProblemDocument

File = TypeVar("File")
GamesKind = Literal["games", "records"]
#: The formats whose files can be joined, and the bytes that must follow each file's last line.
_SEPARATORS = {".pgn": b"\n\n", **dict.fromkeys((".jsonl", ".ndjson", ".sgf", ".sgfs", ".epd", ".txt"), b"\n")}
#: Extensions that only wrap another format.
_WRAPPER_SUFFIXES = (".gz", ".bz2", ".xz", ".zst", ".tar")


class OutputOperations(OperationGroup):
    @operation
    def outputs(self, work_id: str = "", *, test_id: str = "", limit: int = 100, after: str = "") -> Flow[OutputList]:
        """List the output files of a work item, or of an A/B test, tournament or gating test."""
        query = OutputFilter(work_id=work_id, test_id=test_id, limit=limit, after=after)
        return self.session.get("/outputs", OutputList, query)

    @operation
    def download_output(self, digest: str, path: Path) -> Flow[int]:
        """Download a model or another output and return its size in bytes. A directory is unpacked at `path`."""
        return _download_and_unpack(self.session, digest, path)

    @operation
    def download_outputs(self, work_id: str, directory: Path) -> Flow[Downloaded]:
        """Download all outputs of a completed work item into a directory, under the names that the job gave them."""
        page = yield from self.session.get("/outputs", OutputList, OutputFilter(work_id=work_id))
        if not page.outputs:
            raise _build_not_found_error(f"{work_id} has no outputs; it has not completed, or it produced no files")
        paths = [directory / _sanitize_relative_path(file.path) for file in page.outputs]
        return (yield from _download_as_separate_files(self.session, page.outputs, paths))

    @operation
    def download_games(
        self,
        path: Path,
        *,
        config: str = "",
        test_id: str = "",
        kind: GamesKind | None = None,
        newest: int = 0,
        join: bool = False,
    ) -> Flow[Downloaded]:
        """Download the stored games of a config, or of a test, into the directory `path`.

        With `join`, `path` is one file that receives all games, oldest first. This requires a text format such as PGN,
        SGF or JSON Lines. `newest` limits the download to the newest files that contain at least that many games.
        If both `config` and `test_id` are set, the test must belong to that config.
        """
        suffix = extract_full_file_extension(path.name) if join else ""
        files = yield from _list_game_files(self.session, config, test_id, kind, newest, suffix)
        if not files:
            message = f"{test_id or config} has no stored {kind or 'games'}"
            if test_id:
                message += (
                    "; they have expired with their work items, or the evaluation needs an output of kind `records`"
                )
            raise _build_not_found_error(message)
        if join:
            return (yield from _download_into_one_file(self.session, _select_files_to_concatenate(files, path), path))
        paths = [path / f"{file.digest[:12]}-{_sanitize_relative_path(file.path).name}" for file in files]
        return (yield from _download_as_separate_files(self.session, files, paths))


def extract_full_file_extension(name: str) -> str:
    """Return the extension that identifies a file's format, including that of a wrapper, as in `.bin.gz`."""
    path = PurePosixPath(name)
    inner = PurePosixPath(path.stem).suffix if path.suffix in _WRAPPER_SUFFIXES else ""
    return (inner if inner[1:2].isalpha() else "") + path.suffix


def _sanitize_relative_path(name: str) -> Path:
    """Return a reported output path as a path that cannot leave the target directory."""
    return Path(*[part for part in name.split("/") if part not in ("", ".", "..")] or ["output"])


def _build_not_found_error(detail: str) -> NotFound:
    return NotFound(ProblemDocument("not_found", detail))


def _list_game_files(
    session: Session, config: str, test_id: str, kind: GamesKind | None, newest: int, suffix: str
) -> Flow[list[OutputFile]]:
    """Return the game files of a test, or else of a config, oldest first.

    If `suffix` is set, only the games in files of that format count towards `newest`.
    """

    def count_games(name: str, games: int) -> int:
        return max(games, 1) if suffix in ("", extract_full_file_extension(name)) else 0

    if test_id:
        fetch_page = partial(_fetch_game_files_of_test, session, config, test_id, kind)
        return (yield from _collect_newest_files(fetch_page, newest, lambda file: count_games(file.path, file.games)))
    rows = yield from list_config_game_files(
        session, config, kind, newest, lambda row: count_games(row.name, row.games)
    )
    return [OutputFile(row.name, row.file, row.kind, 0, "", row.games) for row in rows]


def list_config_game_files(
    session: Session, config: str, kind: GamesKind | None, newest: int, count_games: Callable[[GamesFile], int]
) -> Flow[list[GamesFile]]:
    """Return a config's newest files that contain at least `newest` games, or else all its files, oldest first."""

    def fetch_page(after: str) -> Flow[tuple[Sequence[GamesFile], str]]:
        query = GamesFilter(config=config, kind=kind, limit=1000, after=after)
        listing = yield from session.get("/games", GamesFiles, query)
        return listing.files, listing.next

    return _collect_newest_files(fetch_page, newest, count_games)


def _fetch_game_files_of_test(
    session: Session, config: str, test_id: str, kind: GamesKind | None, after: str
) -> Flow[tuple[Sequence[OutputFile], str]]:
    """Return one page of a test's game files, newest first, and the cursor of the next page."""
    outputs = yield from session.get("/outputs", OutputList, OutputFilter(test_id=test_id, config=config, after=after))
    kinds = (kind,) if kind else ("games", "records")
    # Reversing the complete list restores the order of the files within each work item.
    by_item: dict[str, list[OutputFile]] = {}
    for file in outputs.outputs:
        by_item.setdefault(file.work_id, []).insert(0, file)
    return [file for item in by_item.values() for file in item if file.kind in kinds], outputs.next


def _collect_newest_files(
    fetch_page: Callable[[str], Flow[tuple[Sequence[File], str]]], newest: int, count_games: Callable[[File], int]
) -> Flow[list[File]]:
    """Read pages until their files contain `newest` games, or all pages if it is 0. Return the files oldest first."""
    files: list[File] = []
    games, after = 0, ""
    while True:
        page, after = yield from fetch_page(after)
        for file in page:
            files.append(file)
            games += count_games(file)
            if 0 < newest <= games:
                return files[::-1]
        if not after:
            return files[::-1]


def _select_files_to_concatenate(files: Sequence[OutputFile], path: Path) -> Sequence[OutputFile]:
    """Return the files that have the format of `path`, or all files if it has no extension. Raises Invalid."""
    suffixes = sorted({extract_full_file_extension(file.path) for file in files})
    suffix = extract_full_file_extension(path.name) or suffixes[0]
    selected = [file for file in files if extract_full_file_extension(file.path) == suffix]
    if not selected or (len(suffixes) > 1 and not path.suffix):
        formats = " and ".join(f"*{suffix}" for suffix in suffixes)
        detail = f"the games are stored as {formats}; specify a file with that extension, or a directory"
    elif len(selected) > 1 and suffix.removesuffix(".gz") not in _SEPARATORS:
        detail = f"the games are in {len(selected)} *{suffix} files, which cannot be joined; specify a directory"
    else:
        return selected
    raise Invalid(ProblemDocument("invalid", detail))


def _download_and_unpack(session: Session, digest: str, path: Path) -> Flow[int]:
    from executors.storage import directory_archive  # Imported lazily because most commands do not need tarfile.
    from executors.storage.tar_extraction import TreeArchiveError

    with write_via_draft_file(path) as draft:
        with draft.open("wb") as file:
            size = yield from stream_artifact(session, digest, file)
        if not directory_archive.is_directory_archive(draft):
            return size
        if is_stream(path):
            detail = f"the output is a directory, and {path} is a pipe or a device; specify a new directory"
            raise Invalid(ProblemDocument("invalid", detail))
        try:
            directory_archive.unpack_and_publish(draft, resolve_symlinks(path))
        except TreeArchiveError as error:
            raise Invalid(ProblemDocument("invalid", str(error))) from error
        draft.unlink()
    return size


def _download_as_separate_files(
    session: Session, files: Sequence[OutputFile], paths: Sequence[Path]
) -> Flow[Downloaded]:
    written, size, games, missing = list[str](), 0, 0, list[str]()
    for file, path in zip(files, paths, strict=True):
        path.parent.mkdir(parents=True, exist_ok=True)
        try:
            size += yield from _download_and_unpack(session, file.digest, path)
        except NotFound:
            missing.append(file.path)
        else:
            written.append(str(path))
            games += file.games
    return Downloaded(written, size, games, missing)


def _download_into_one_file(session: Session, files: Sequence[OutputFile], path: Path) -> Flow[Downloaded]:
    games, missing = 0, list[str]()
    with write_via_draft_file(path) as draft:
        with draft.open("w+b") as output:
            for file in files:
                start = output.tell()
                try:
                    yield from stream_artifact(session, file.digest, output)
                except NotFound:
                    output.truncate(output.seek(start))
                    missing.append(file.path)
                else:
                    _append_missing_newlines(output, _SEPARATORS.get(extract_full_file_extension(file.path), b""))
                    games += file.games
            size = output.tell()
        if len(missing) == len(files):
            draft.unlink()
            return Downloaded([], 0, 0, missing)
    return Downloaded([str(path)], size, games, missing)


def _append_missing_newlines(output: BinaryIO, separator: bytes) -> None:
    """Append the newlines of `separator` that the file does not end with yet."""
    output.seek(max(output.tell() - 4, 0))
    tail = output.read().replace(b"\r", b"")
    output.write(separator[len(tail) - len(tail.rstrip(b"\n")) :])
