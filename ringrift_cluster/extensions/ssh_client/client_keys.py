"""Selects and orders the private keys to offer for SSH authentication."""

from __future__ import annotations

import contextlib
import json
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from executors.text import files as text_files

if TYPE_CHECKING:
    import asyncssh

    #: A key in the agent, or the path or text of a private key.
    ClientKey = asyncssh.SSHKeyPair | str | bytes


@contextlib.asynccontextmanager
async def open_ssh_agent_keys(agent_path: str) -> AsyncIterator[list[asyncssh.SSHKeyPair]]:
    """Yield the SSH agent's keys, which are usable until the context exits. An unresponsive agent has no keys."""
    import asyncssh

    async with contextlib.AsyncExitStack() as stack:
        keys: list[asyncssh.SSHKeyPair] = []
        if agent_path:
            with contextlib.suppress(OSError, ValueError):
                agent = await stack.enter_async_context(asyncssh.connect_agent(agent_path))
                keys = list(await agent.get_keys())
        yield keys


def load_key_file(path: Path, in_agent: Sequence[asyncssh.SSHKeyPair]) -> list[ClientKey]:
    """Load the key from a file. If the SSH agent has the key, the file may be encrypted or contain only the public key.

    Raises ValueError and OSError.
    """
    if in_agent:
        matching_keys = _find_key_in_agent(path, in_agent)
        if matching_keys:
            return [*matching_keys]
    data = path.read_bytes()
    if data.startswith(b"PuTTY-User-Key-File"):
        raise ValueError(f"{path} is a PuTTY key; export it as an OpenSSH key (PuTTYgen, Conversions)")
    # asyncssh does not read a file with a byte order mark.
    return [str(path) if json.detect_encoding(data) == "utf-8" else text_files.decode_text(data).encode()]


def _find_key_in_agent(path: Path, in_agent: Sequence[asyncssh.SSHKeyPair]) -> list[asyncssh.SSHKeyPair]:
    """Return the SSH agent's keys that match a key file, with the file's certificate if it has one."""
    import asyncssh

    for public_file in (path, f"{path}.pub"):
        with contextlib.suppress(OSError, ValueError):
            public_data = asyncssh.read_public_key(public_file).public_data
            matching_keys = [key for key in in_agent if key.key_public_data == public_data]
            if matching_keys:
                with contextlib.suppress(OSError, ValueError):
                    matching_keys[0].set_certificate(asyncssh.read_certificate(f"{path}-cert.pub"))
                return matching_keys
    return []


def list_keys_to_offer(
    files: Sequence[Path], in_agent: Sequence[asyncssh.SSHKeyPair], *, identities_only: bool
) -> list[ClientKey]:
    """Return the usable keys of the files, followed by the agent's other keys unless `identities_only` is set.

    The order matters, because a server disconnects after a few wrong keys (six by default).
    """
    import asyncssh

    keys: list[ClientKey] = []
    for path in dict.fromkeys(files):
        with contextlib.suppress(OSError, ValueError):
            candidates = load_key_file(path, in_agent)
            asyncssh.load_keypairs(candidates, ignore_encrypted=True)
            keys += candidates
    return keys if identities_only else [*keys, *(key for key in in_agent if key not in keys)]
