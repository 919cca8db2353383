"""Shows the progress of a backup or a restore, and the files that the backup contains or lacks."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from time import monotonic

from executors.text.plurals import format_count
from ringrift_cluster.cli.render.format import format_byte_size
from ringrift_cluster.cli.render.live_area import can_redraw
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.cli.render.progress import format_progress_bar, show_progress
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.raft.backup_archive import BackupManifest
from statemachine.artifacts.backups import BackupArtifact

MAX_LISTED_FILES = 10
#: How often the progress is redrawn on a terminal, and how often it is printed into a log.
REDRAW_INTERVAL_S, LOG_INTERVAL_S = 0.1, 60.0


@dataclass
class TransferProgress:
    """Counts the files of a transfer. The totals stay 0 if they are unknown."""

    title: str
    show_line: Callable[[str], None]
    interval_s: float
    shown_at_s: float
    total_files: int = 0
    total_bytes: int = 0
    done_files: int = 0
    done_bytes: int = 0

    def advance(self, *, files: int = 0, size_bytes: int = 0) -> None:
        self.done_files += files
        self.done_bytes += size_bytes
        if (now_s := monotonic()) >= self.shown_at_s + self.interval_s:
            self.shown_at_s = now_s
            self.show_line(f"{self.title}: {self._format_counts()}")

    def _format_counts(self) -> str:
        done_size = format_byte_size(self.done_bytes)
        if not self.total_files:
            return f"{done_size} in {format_count(self.done_files, 'file')}"
        return (
            f"{format_progress_bar(self.done_bytes, self.total_bytes, width=15)}, {done_size} of "
            f"{format_byte_size(self.total_bytes)}, {self.done_files} of {format_count(self.total_files, 'file')}"
        )


@contextmanager
def show_transfer_progress(title: str) -> Iterator[TransferProgress]:
    if can_redraw(sys.stderr):
        with show_progress(title) as replace_lines:
            yield TransferProgress(title, replace_lines, REDRAW_INTERVAL_S, monotonic())
    else:
        yield TransferProgress(title, lambda line: print_text(line, err=True), LOG_INTERVAL_S, monotonic())


def format_file_table(files: Iterable[BackupArtifact]) -> list[Printable]:
    """Return a table with a row for each role, unless there are no files."""
    counts: Counter[str] = Counter()
    sizes: Counter[str] = Counter()
    for file in files:
        counts[file.role] += 1
        sizes[file.role] += file.size_bytes
    rows = [(role, str(counts[role]), format_byte_size(sizes[role])) for role in sorted(counts)]
    return [Table(("role", "files", "size"), rows)] if rows else []


def format_missing_files(missing: Sequence[BackupArtifact]) -> Iterator[str]:
    yield from (f"  {file}: {file.error}" for file in missing[:MAX_LISTED_FILES])
    if len(missing) > MAX_LISTED_FILES:
        yield f"  and {len(missing) - MAX_LISTED_FILES} more"


def report_missing_files(missing: Sequence[BackupArtifact]) -> None:
    if missing:
        heading = f"the backup lacks {format_count(len(missing), 'file')}:"
        print_text("\n".join([heading, *format_missing_files(missing)]), err=True)


def report_files_to_come_from_elsewhere(manifest: BackupManifest | None) -> None:
    if manifest is None:
        print_text("this backup has only the state; its files must come from surviving nodes or a bucket", err=True)
    else:
        report_missing_files(manifest.missing)
