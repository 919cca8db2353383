"""Lets any node mask a command's log in stored results, although only the command's node knows the secrets.

The log stays unchanged. The comment in its tar header gives the first position of each secret that the log contains:

    ringrift-secrets-1 NAME:OFFSET:LENGTH ...
"""

from __future__ import annotations

import os
import posixpath
import re
from collections.abc import Mapping
from pathlib import Path
from typing import IO

from executors.jobs.job_secrets import list_job_secrets
from executors.results.command_results import LOG_NAME
from executors.storage.directory_archive import ArchiveEntry
from executors.text.secret_masks import Secrets

_MARKER = "ringrift-secrets-1"
#: A block stays in the processor's cache while it is searched for each secret.
_BLOCK_BYTES = 256 * 1024
_POSITION = re.compile(r" (\w*):(\d{1,18}):(\d{1,6})")


def add_secret_positions(entries: Mapping[str, ArchiveEntry], job_dir: Path) -> dict[str, ArchiveEntry]:
    """Return the entries of an archive of results, with a comment on each log. Blocks. Raises OSError."""
    names = {os.fsencode(text): re.sub(r"\W", "_", name) for text, name in list_job_secrets(job_dir).items()}
    return {
        path: entry._replace(comment=_describe_positions(entry.source, names))
        if names and entry.source and LOG_NAME.fullmatch(posixpath.basename(path))
        else entry
        for path, entry in entries.items()
    }


def _describe_positions(log_path: str, names: Mapping[bytes, str]) -> str:
    offsets: dict[bytes, int] = {}
    block_offset, overlap_bytes = 0, max(map(len, names))
    with open(log_path, "rb", buffering=0) as log:  # noqa: PTH123 - pathlib would double the time for a small file
        while block := os.pread(log.fileno(), _BLOCK_BYTES + overlap_bytes, block_offset):
            for secret in names.keys() - offsets.keys():
                if (position := block.find(secret)) >= 0:
                    offsets[secret] = block_offset + position
            block_offset += _BLOCK_BYTES
    positions = sorted(f"{names[secret]}:{offset}:{len(secret)}" for secret, offset in offsets.items())
    return " ".join([_MARKER, *positions]) if positions else ""


def read_secrets_of_log(log: IO[bytes], comment: str) -> Secrets:
    """Return the secrets at the positions that the log's comment gives. Raises OSError."""
    secrets = {}
    for name, offset, size in _POSITION.findall(comment) if comment.startswith(f"{_MARKER} ") else ():
        log.seek(int(offset))
        if secret := log.read(int(size)):
            secrets[os.fsdecode(secret)] = name
    return secrets
