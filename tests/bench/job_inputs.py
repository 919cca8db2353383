"""Measures how long a job waits for a window that its node already stores, compared with hard links.

python -m tests.bench.job_inputs [--files 2000] [--file-bytes 2500000] [--dir DIR]
"""

from __future__ import annotations

import argparse
import os
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from executors.jobs.input_files import place_inputs_in_job_dir
from executors.storage.directory_archive import is_directory_archive
from executors.storage.file_copies import is_sqlite_database, remove_tree
from executors.storage.store import BlobStore
from tests.bench.results import machine


def link_window(blobs: BlobStore, job_dir: Path, digests: list[str]) -> None:
    """Take the steps of a start that neither verifies nor protects the stored files."""
    for number, digest in enumerate(digests):
        source = blobs.touch(digest)
        assert source is not None
        target = job_dir / f"inputs/games-{number:06d}"
        target.parent.mkdir(parents=True, exist_ok=True)
        if not is_directory_archive(source) and not is_sqlite_database(source):
            os.link(source, target)


def place_window(blobs: BlobStore, job_dir: Path, digests: list[str]) -> None:
    paths = filter(None, map(blobs.touch_if_intact, digests))
    files = {f"games-{number:06d}": path for number, path in enumerate(paths)}
    place_inputs_in_job_dir(job_dir, files, state=False, stored=True, copies=blobs.working_copies)


def measure_starts(directory: Path, file_count: int, file_bytes: int) -> None:
    blobs = BlobStore(directory / "store")
    content = os.urandom(file_bytes)
    digests = [blobs.add(b"%d" % number + content) for number in range(file_count + file_count // 20)]

    def measure_start(label: str, place: Callable[[BlobStore, Path, list[str]], None], window: list[str]) -> None:
        job_dir = directory / "job"
        start_s, start_cpu_s = time.monotonic(), time.process_time()
        place(blobs, job_dir, window)
        print(f"{label}: {time.monotonic() - start_s:.2f} s, {time.process_time() - start_cpu_s:.2f} s of CPU time")
        blobs.working_copies.reclaim_job_copies(job_dir)
        remove_tree(job_dir)

    measure_start("unprotected hard links", link_window, digests[:file_count])
    measure_start("first job", place_window, digests[:file_count])
    measure_start("next job, same window", place_window, digests[:file_count])
    measure_start("next job, 5% new files", place_window, digests[-file_count:])
    print(f"idle working copies: {blobs.working_copies.idle_bytes / 1e9:.2f} GB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=2000)
    parser.add_argument("--file-bytes", type=int, default=2_500_000)
    parser.add_argument("--dir", type=Path, help="a directory on the file system to measure")
    options = parser.parse_args()
    print(machine(), flush=True)
    with tempfile.TemporaryDirectory(dir=options.dir) as directory:
        measure_starts(Path(directory), options.files, options.file_bytes)


if __name__ == "__main__":
    main()
