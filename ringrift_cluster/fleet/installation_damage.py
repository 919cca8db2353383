"""Finds installed releases and libraries whose files have lost their contents, for example in a power cut.

Only the typical traces of lost writes count as damage, so a file that an operator has edited stays as it is. This
module is sent to the machine with `on_machine` and uses only the standard library.
"""

from __future__ import annotations

import csv
from collections import defaultdict
from pathlib import Path

#: The marker of a release whose installation has finished.
RELEASE_MARKER = "complete"
_PACKAGE_RECORDS = "lib/python3*/site-packages/*.dist-info/RECORD"
#: The kernel writes whole pages, so the size of a partly written file is a multiple of this.
_PAGE_BYTES = 4096


def is_release_intact(release_dir: Path) -> bool:
    """Return whether a release was installed completely and still has all of its files."""
    records = list(release_dir.glob(_PACKAGE_RECORDS))
    if not records or not (release_dir / RELEASE_MARKER).exists():
        return False
    site_packages = records[0].parent.parent
    generated_files = (release_dir / "pyvenv.cfg", release_dir / "bin/ringrift-node", site_packages / "libraries.pth")
    if not all(map(has_content, generated_files)):
        return False
    has_all_files = all(path.exists() for record in records for path in _read_recorded_sizes(record))
    return has_all_files and not list_damaged_packages(release_dir)


def has_content(path: Path) -> bool:
    return path.is_file() and path.stat().st_size > 0


def list_damaged_packages(environment: Path) -> list[Path]:
    """Return the .dist-info directories of the packages in a virtual environment that have a cut-off file."""
    sizes_by_record = {record: _read_recorded_sizes(record) for record in environment.glob(_PACKAGE_RECORDS)}
    # Several packages can install different files under one name.
    valid_sizes = defaultdict(list)
    for sizes in sizes_by_record.values():
        for path, size_bytes in sizes.items():
            valid_sizes[path].append(size_bytes)
    return sorted(
        record.parent
        for record, sizes in sizes_by_record.items()
        if not sizes or any(_is_cut_off(path, min(valid_sizes[path])) for path in sizes)
    )


def _read_recorded_sizes(record: Path) -> dict[Path, int]:
    """Return the size of each file in a package's RECORD, or nothing if that list is itself damaged."""
    site_packages = record.parent.parent
    rows = csv.reader(record.read_text(encoding="utf-8", errors="replace").splitlines())
    try:
        return {site_packages / name: int(size) for name, _, size in filter(None, rows) if size}
    except (csv.Error, ValueError):
        return {}


def _is_cut_off(path: Path, expected_bytes: int) -> bool:
    try:
        size_bytes = path.stat().st_size
    except FileNotFoundError:
        return False  # Uninstalling a package also deletes the files that it shares with other packages.
    return size_bytes < expected_bytes and size_bytes % _PAGE_BYTES == 0
