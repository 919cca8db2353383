"""Which host keys a known-hosts file trusts, and which it marks as revoked.

As with OpenSSH, a line that cannot be read is skipped, and a revoked key is refused whatever else is said of it.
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
    """The entries of a text in OpenSSH's format."""

    def __init__(self, text: str = "") -> None:
        import asyncssh  # only nodes with SSH hosts load it

        self._trusted, self._revoked = asyncssh.SSHKnownHosts(), asyncssh.SSHKnownHosts()
        #: a line's number and why it is skipped
        self.skipped: list[tuple[int, str]] = []
        for number, line in enumerate(text.split("\n"), 1):
            words = line.split()
            if not words or words[0].startswith("#"):
                continue
            marker = words.pop(0) if words[0].startswith("@") else ""
            try:
                if marker not in ("", REVOKED, AUTHORITY):
                    raise ValueError(f"nothing is called {marker}")
                if len(words) < 3:
                    raise ValueError("it has no host, type and key")
                hosts, kind, key = words[:3]
                hosts = hosts if hosts.startswith("|") else hosts.lower()
                asyncssh.import_public_key(f"{kind} {key}")
                if marker == REVOKED:
                    self._revoked.load(f"{hosts} {kind} {key}")
                else:
                    self._trusted.load(f"{marker} {hosts} {kind} {key}")
            except ValueError as error:
                self.skipped.append((number, str(error)))

    def keys_of(
        self, host: str, address: str = "", port: int | None = None
    ) -> tuple[list[asyncssh.SSHKey], list[asyncssh.SSHKey], list[asyncssh.SSHKey]]:
        """Keys that a host may show, authorities that may sign them, and keys that are refused."""
        host = host.lower()
        trusted, authorities = self._trusted.match(host, address, port)[:2]
        # An entry without a port is about the host at any.
        revoked = [key for one in {port, None} for key in self._revoked.match(host, address, one)[0]]
        return list(trusted), list(authorities), revoked


def read(*paths: Path | None) -> KnownHosts:
    """Return the entries of files in any encoding. Raises OSError."""
    texts = (text_files.decode(path.read_bytes(), "replace") for path in dict.fromkeys(paths) if path is not None)
    return _parse("\n".join(texts))


#: many hosts are connected to by one file
_parse = lru_cache(maxsize=4)(KnownHosts)


def complaints(path: Path | None) -> list[str]:
    """A sentence for each line that is skipped. Raises OSError."""
    return [f"{path}, line {number} is skipped: {why}" for number, why in read(path).skipped]
