"""Stores the results of commands so that any node can mask their logs, although only one node knows the secrets.

The log stays unchanged. The comment in its tar header gives one position of each secret that the log contains:

    ringrift-secrets-1 NAME:OFFSET:LENGTH ...
"""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Mapping
from pathlib import Path
from typing import IO, cast

from executors.jobs.job_secrets import list_job_secrets
from executors.results.command_results import LOG_NAME
from executors.storage.directory_archive import ArchiveEntry, pack_entries
from executors.storage.store import BlobStore
from executors.text.secret_masks import Secrets

_MARKER = "ringrift-secrets-1"
_POSITION = re.compile(r" (\w*):(\d{1,18}):(\d{1,6})")


class _SecretFinder:
    """Searches the logs of an archive while they are packed, because reading them again would cost more."""

    def __init__(self, secrets: Secrets) -> None:
        self._names = {os.fsencode(text): re.sub(r"\W", "_", name) for text, name in secrets.items()}
        self._overlap_bytes = max(map(len, self._names), default=0)
        self._previous_bytes = b""
        #: By the path of a log, and then by secret.
        self._offsets: dict[str, dict[bytes, int]] = {}

    @property
    def has_found_secret(self) -> bool:
        return bool(self._offsets)

    def search_chunk(self, path: str, offset: int, chunk: bytes) -> None:
        """The chunks of a file must arrive in order."""
        if not (self._names and LOG_NAME.fullmatch(posixpath.basename(path))):
            return
        previous_bytes, overlap_bytes = self._previous_bytes if offset else b"", self._overlap_bytes
        parts = ((offset, chunk), (offset - len(previous_bytes), previous_bytes + chunk[:overlap_bytes]))
        for secret in self._names:
            for start, part in parts:
                if (position := part.rfind(secret)) >= 0:  # This is faster than `find`.
                    self._offsets.setdefault(path, {})[secret] = start + position
        self._previous_bytes = (previous_bytes + chunk[-overlap_bytes:])[-overlap_bytes:]

    def add_comments(self, entries: Mapping[str, ArchiveEntry]) -> dict[str, ArchiveEntry]:
        """Return the entries with a comment on each log that contains a secret."""
        commented_entries = dict(entries)
        for path, offsets in self._offsets.items():
            positions = sorted(f"{self._names[secret]}:{offset}:{len(secret)}" for secret, offset in offsets.items())
            commented_entries[path] = entries[path]._replace(comment=" ".join([_MARKER, *positions]))
        return commented_entries


def store_results(entries: Mapping[str, ArchiveEntry], job_dir: Path, blobs: BlobStore) -> tuple[str, int]:
    """Store an archive of results, and return its digest and size. Blocks. Raises OSError and BlobError."""
    finder = _SecretFinder(list_job_secrets(job_dir))
    writer = blobs.writer()
    try:
        pack_entries(entries, cast("IO[bytes]", writer), finder.search_chunk)
        if finder.has_found_secret:
            # A header precedes its log, and few logs contain a secret.
            writer.abandon()
            writer = blobs.writer()
            pack_entries(finder.add_comments(entries), cast("IO[bytes]", writer))
        return writer.commit(), writer.size_bytes
    finally:
        writer.abandon()  # This has no effect after a successful commit.


def read_secrets_of_log(log: IO[bytes], comment: str) -> Secrets:
    """Return the secrets at the positions that the log's comment gives. Raises OSError."""
    secrets = {}
    for name, offset, size in _POSITION.findall(comment) if comment.startswith(f"{_MARKER} ") else ():
        log.seek(int(offset))
        if secret := log.read(int(size)):
            secrets[os.fsdecode(secret)] = name
    return secrets
