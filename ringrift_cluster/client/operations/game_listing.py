"""Lists the game files that a download selects, and accounts for the other games of the config or test."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Literal, NamedTuple

from ringrift_cluster.client.download_report import DownloadReport
from ringrift_cluster.client.session import Flow, Session
from ringrift_cluster.protocol.games import GamesFile, GamesFiles, GamesFilter
from ringrift_cluster.protocol.outputs import OutputFile, OutputFilter, OutputList

GamesKind = Literal["games", "records"]


class _Page[File: (GamesFile, OutputFile)](NamedTuple):
    #: Newest first.
    files: Sequence[File]
    next: str
    total_games: int
    other_kind_games: int = 0


def list_config_game_files(
    session: Session,
    config: str,
    kind: GamesKind | None,
    newest: int,
    report: DownloadReport,
    is_usable: Callable[[str], bool] = lambda _: True,
) -> Flow[list[GamesFile]]:
    """Return a config's newest files that contain at least `newest` games, or else all its files, oldest first.

    Only the files whose name `is_usable` count towards `newest`. The config's other games are added to `report`.
    """

    def fetch_page(after: str) -> Flow[_Page[GamesFile]]:
        query = GamesFilter(config=config, kind=kind, limit=1000, after=after)
        listing = yield from session.get("/games", GamesFiles, query)
        return _Page(listing.files, listing.next, listing.total_games, listing.other_kind_games)

    files, first_page, has_older = yield from _collect_newest_files(
        fetch_page, newest, lambda file: is_usable(file.name)
    )
    duplicate_games = sum(file.duplicate_games for file in files)
    report.omit_games(duplicate_games, "duplicate")
    report.omit_games(first_page.other_kind_games, "other_kind")
    played_games = first_page.total_games + sum(file.deducted_games for file in files)
    _report_unlisted_games(report, played_games - duplicate_games, files, has_older=has_older)
    return files


def describe_as_output(file: GamesFile) -> OutputFile:
    return OutputFile(file.name, file.file, file.kind, file.size_bytes, "", file.games)


def list_test_game_files(
    session: Session,
    config: str,
    test_id: str,
    kind: GamesKind | None,
    newest: int,
    report: DownloadReport,
    is_usable: Callable[[str], bool],
) -> Flow[list[OutputFile]]:
    """Like `list_config_game_files`, for a test."""
    fetch_page = partial(_fetch_game_files_of_test, session, config, test_id)

    def is_counted(file: OutputFile) -> bool:
        return file.stored and kind in (None, file.kind) and is_usable(file.path)

    files, first_page, has_older = yield from _collect_newest_files(fetch_page, newest, is_counted)
    _report_unlisted_games(report, first_page.total_games, files, has_older=has_older)
    for file in files:
        if kind not in (None, file.kind):
            report.omit_file(file, "other_kind")
    return [file for file in files if kind in (None, file.kind)]


def _fetch_game_files_of_test(session: Session, config: str, test_id: str, after: str) -> Flow[_Page[OutputFile]]:
    outputs = yield from session.get("/outputs", OutputList, OutputFilter(test_id=test_id, config=config, after=after))
    # Reversing the complete list restores the order of the files within each work item.
    by_item: dict[str, list[OutputFile]] = {}
    for file in outputs.outputs:
        by_item.setdefault(file.work_id, []).insert(0, file)
    files = [file for item in by_item.values() for file in item if file.kind in ("games", "records")]
    return _Page(files, outputs.next, outputs.total_games)


def _collect_newest_files[File: (GamesFile, OutputFile)](
    fetch_page: Callable[[str], Flow[_Page[File]]], newest: int, is_counted: Callable[[File], bool]
) -> Flow[tuple[list[File], _Page[File], bool]]:
    """Read pages until their files contain `newest` games, or all pages if it is 0.

    Return the files oldest first, the page whose totals include exactly these files, and whether older files remain.
    """
    files: list[File] = []
    games = 0
    first_page = page = yield from fetch_page("")
    while True:
        for file in page.files:
            files.append(file)
            games += max(file.games, 1) if is_counted(file) else 0
            if 0 < newest <= games:
                return files[::-1], first_page, bool(page.next) or file is not page.files[-1]
        if not page.next:
            return files[::-1], first_page, False
        page = yield from fetch_page(page.next)


def _report_unlisted_games[File: (GamesFile, OutputFile)](
    report: DownloadReport, total_games: int, files: Sequence[File], *, has_older: bool
) -> None:
    unlisted_games = total_games - sum(file.games for file in files)
    if not all(file.games for file in files):
        report.omit_games(unlisted_games, "uncounted")
    else:
        report.omit_games(unlisted_games, "not_selected" if has_older else "expired")
