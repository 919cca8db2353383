"""Counts the files and games that a download delivers, and those that it omits."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from pathlib import Path

from executors.text.plurals import format_count, format_names
from ringrift_cluster.protocol.outputs import Downloaded, Omission, OmissionReason, OutputFile

#: The maximum number of file names in a message.
MAX_LISTED_FILES = 10
#: The sentence for each reason, with a place for the number of games and files.
_EXPLANATIONS: dict[OmissionReason, str] = {
    "expired": "omitted {}: expired or removed",
    "unreachable": "omitted {}: no reachable node has a copy; see `ringrift-node artifacts status`",
    "unreadable": "omitted {}: cannot be read",
    "other_format": "omitted {}: in another format; download into a directory to get all formats",
    "other_kind": "omitted {}: stored as another kind; select it with --kind",
    "duplicate": "omitted {}: the job's file is identical to another file",
    "not_selected": "omitted {}: older than the newest games that you selected",
    "uncounted": "{} may or may not be included, because some files have no count of their games",
}


class DownloadReport:
    """Builds a `Downloaded` whose totals are the sums of the delivered and the omitted parts."""

    def __init__(self, on_progress: Callable[[int], None] | None = None) -> None:
        self._on_progress = on_progress
        self._paths: list[str] = []
        self._missing_names: list[str] = []
        self._omitted_names: dict[OmissionReason, list[str]] = {}
        self._omitted_games: Counter[OmissionReason] = Counter()
        #: The files that the nodes have omitted from the results of commands, by work item.
        self.omitted_results: dict[str, str] = {}
        self._size_bytes = self._games = self._unchanged_files = 0
        #: The number of stored files that were delivered, separately or as part of a joined file.
        self.delivered_files = 0

    def add_path(self, path: Path, size_bytes: int, *, is_unchanged: bool) -> None:
        """Record a local file or directory that holds the downloaded data."""
        self._paths.append(str(path))
        self._size_bytes += size_bytes
        self._unchanged_files += is_unchanged

    def count_delivered_file(self, games: int) -> None:
        self.delivered_files += 1
        self._games += games
        if self._on_progress is not None:
            self._on_progress(self.delivered_files)

    def omit_file(self, file: OutputFile, reason: OmissionReason, *, is_failure: bool = False) -> None:
        """Record a stored file that is not delivered. A failure makes the download incomplete."""
        self._omitted_names.setdefault(reason, []).append(file.path)
        self._omitted_games[reason] += file.games
        if is_failure:
            self._missing_names.append(file.path)

    def omit_games(self, games: int, reason: OmissionReason) -> None:
        """Record games for which no file is listed."""
        if games > 0:
            self._omitted_names.setdefault(reason, [])
            self._omitted_games[reason] += games

    def count_partly_read_games(self, games: int) -> None:
        """Record the games that were delivered from a file that could not be read to its end."""
        self._games += games

    def build_result(self) -> Downloaded:
        omitted = [
            Omission(reason, self._omitted_games[reason], names) for reason, names in self._omitted_names.items()
        ]
        return Downloaded(
            files=self._paths,
            size_bytes=self._size_bytes,
            games=self._games,
            missing=self._missing_names,
            total_games=self._games + self._omitted_games.total(),
            delivered_files=self.delivered_files,
            total_files=self.delivered_files + sum(len(omission.files) for omission in omitted),
            unchanged_files=self._unchanged_files,
            omitted=omitted,
            omitted_results=self.omitted_results,
        )


def describe_omission(omission: Omission) -> str:
    """Return a text such as "omitted 3 games in 1 file (a.pgn): expired or removed"."""
    amounts = [format_count(omission.games, "game")] if omission.games else []
    if omission.files:
        amounts.append(f"{format_count(len(omission.files), 'file')} ({format_name_list(omission.files)})")
    return _EXPLANATIONS[omission.reason].format(" in ".join(amounts))


def format_name_list(names: list[str]) -> str:
    """Join the first distinct names, because the files of many jobs usually have the same name."""
    distinct_names = dict.fromkeys(name or "unnamed" for name in names)
    return format_names(distinct_names, MAX_LISTED_FILES) or "none"
