"""Reads trusted and revoked host keys from known_hosts files.

As in OpenSSH, invalid lines are skipped, and a revoked key is rejected even if another line trusts it.
"""

from __future__ import annotations

from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING

from executors.text import files as text_files

if TYPE_CHECKING:
    import asyncssh

REVOKED, AUTHORITY = "@revoked", "@cert-authority"


class KnownHosts:
    """The parsed entries of an OpenSSH known_hosts file."""

    def __init__(self, text: str = "") -> None:
        import asyncssh  # Imported lazily, because only nodes with SSH hosts need it.

        self._trusted, self._revoked = asyncssh.SSHKnownHosts(), asyncssh.SSHKnownHosts()
        #: Line number and reason for each skipped line.
        self.skipped: list[tuple[int, str]] = []
        for number, line in enumerate(text.split("\n"), 1):
            words = line.split()
            if not words or words[0].startswith("#"):
                continue
            marker = words.pop(0) if words[0].startswith("@") else ""
            try:
                if marker not in ("", REVOKED, AUTHORITY):
                    raise ValueError(f"unknown marker {marker}")
                if len(words) < 3:
                    raise ValueError("expected a host, a key type and a key")
                hosts, kind, key = words[:3]
                hosts = hosts if hosts.startswith("|") else hosts.lower()
                asyncssh.import_public_key(f"{kind} {key}")
                if marker == REVOKED:
                    self._revoked.load(f"{hosts} {kind} {key}")
                else:
                    self._trusted.load(f"{marker} {hosts} {kind} {key}")
            except ValueError as error:
                self.skipped.append((number, str(error)))

    def find_keys_for_host(
        self, host: str, address: str = "", port: int | None = None
    ) -> tuple[list[asyncssh.SSHKey], list[asyncssh.SSHKey], list[asyncssh.SSHKey]]:
        """Return the trusted keys, trusted certificate authorities and revoked keys for a host."""
        host = host.lower()
        trusted, authorities = self._trusted.match(host, address, port)[:2]
        # A revocation without a port applies to every port of the host.
        revoked = [key for entry_port in {port, None} for key in self._revoked.match(host, address, entry_port)[0]]
        return list(trusted), list(authorities), revoked


def read_known_hosts_files(*paths: Path | None) -> KnownHosts:
    """Read and merge known_hosts files in any text encoding. Raises OSError."""
    texts = (text_files.decode_text(path.read_bytes(), "replace") for path in dict.fromkeys(paths) if path is not None)
    return _parse("\n".join(texts))


#: Cached, because many hosts use the same file.
_parse = lru_cache(maxsize=4)(KnownHosts)


def list_warnings_for_skipped_lines(path: Path | None) -> list[str]:
    """Return a warning for each skipped line. Raises OSError."""
    return [f"{path}: skipped line {number}: {reason}" for number, reason in read_known_hosts_files(path).skipped]
