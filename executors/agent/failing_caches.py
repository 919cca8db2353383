"""`FailingCaches`: discards a job cache after repeated failures, because a torn entry fails every job that reads it.

On a busy machine some job always holds the cache, so it could never be deleted. Later jobs then get the next generation
of the cache, which is a directory with another name, while the running jobs keep their files.
"""

from __future__ import annotations

import contextlib
import logging
import threading
from collections import Counter
from pathlib import Path

import msgspec

from executors.process import job_cache
from executors.storage.durable_files import write_atomically

log = logging.getLogger(__name__)

#: An item has three attempts by default, so its last attempt gets an empty cache.
FAILURES_BEFORE_DISCARD = 2


class FailingCaches:
    """Counts the consecutive failures of each program on one machine. The `record` methods block. Thread-safe."""

    def __init__(self, data_dir: Path, caches_dir: Path | None) -> None:
        """`caches_dir` is None for an SSH host, where an abandoned generation expires like any unused cache."""
        self._generations_file = data_dir / "job-cache-generations.json"
        self._caches_dir = caches_dir
        self._lock = threading.Lock()
        #: By cache and template, because the successes of one stage say nothing about the entries of another.
        self._failure_counts: Counter[tuple[str, str]] = Counter()
        self._abandoned_caches: list[Path] = []
        self._generations: dict[str, int] = {}
        with contextlib.suppress(OSError, msgspec.MsgspecError):
            self._generations = msgspec.json.decode(self._generations_file.read_bytes(), type=dict[str, int])

    def get_directory_name(self, cache_name: str) -> str:
        """Return the name of the directory that new jobs use for a cache."""
        generation = self._generations.get(cache_name)
        return f"{cache_name}-{generation}" if generation else cache_name

    def record_success(self, cache_name: str, template_name: str) -> None:
        with self._lock:
            del self._failure_counts[cache_name, template_name]
            self._delete_abandoned_caches()

    def record_failure(self, cache_name: str, template_name: str) -> None:
        """Discard the cache after 2, 4, 8, ... failures, so that a broken program rarely makes others compile again."""
        with self._lock:
            self._delete_abandoned_caches()
            self._failure_counts[cache_name, template_name] += 1
            count = self._failure_counts[cache_name, template_name]
            if count >= FAILURES_BEFORE_DISCARD and count.bit_count() == 1 and self._discard_cache(cache_name):
                log.warning(
                    "event=job_cache_discarded cache=%s template=%s failures=%d", cache_name, template_name, count
                )

    def _discard_cache(self, cache_name: str) -> bool:
        """Give later jobs an empty cache. Return False if the cache is known to be empty already."""
        if self._caches_dir is not None:
            cache = self._caches_dir / self.get_directory_name(cache_name)
            if not any(job_cache.get_files_dir(cache).glob("*")):
                return False
            if job_cache.delete_cache_if_unused(cache):
                return True
            self._abandoned_caches.append(cache)
        self._generations[cache_name] = self._generations.get(cache_name, 0) + 1
        with contextlib.suppress(OSError):  # The generation then lasts only until the node restarts.
            write_atomically(self._generations_file, msgspec.json.encode(self._generations))
        return True

    def _delete_abandoned_caches(self) -> None:
        for cache in list(self._abandoned_caches):
            if job_cache.delete_cache_if_unused(cache) or not cache.exists():
                self._abandoned_caches.remove(cache)
