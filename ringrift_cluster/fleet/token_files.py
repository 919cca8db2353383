"""Creates API tokens and stores their secrets in files on the operator's machine."""

from __future__ import annotations

import contextlib
import getpass
import os
import re
import secrets
from pathlib import Path

from executors.storage import durable_files
from executors.storage.disk_errors import diagnose_error
from ringrift_cluster.client import Client
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.fleet.errors import InvalidFleetInputError
from ringrift_cluster.protocol.tokens import Made, NewToken
from statemachine.types import Scope

#: Disk space reserved for a secret and its newline.
RESERVED_BYTES = 1024


def create_token_file(client: Client, request: NewToken, out: Path) -> Made:
    """Create a token and write its secret to a new file. Raises InvalidFleetInputError if that file is unusable."""
    path = out.expanduser()
    try:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except OSError as error:
        raise _build_file_creation_error(out, error) from error
    token = None
    try:
        # Detect a full disk before creating the token, whose secret would otherwise be lost.
        os.write(descriptor, bytes(RESERVED_BYTES))
        token = client.token_create(request)
        os.lseek(descriptor, 0, os.SEEK_SET)
        os.ftruncate(descriptor, os.write(descriptor, f"{token.secret}\n".encode()))
        durable_files.sync_descriptor(descriptor)
    except OSError as error:
        raise _build_file_creation_error(out, error) from error
    finally:
        os.close(descriptor)
        if token is None:
            path.unlink()
    _sync_file_name(path)
    return token


def _sync_file_name(path: Path) -> None:
    # A directory without read permission cannot be synced. The token is usable nevertheless.
    with contextlib.suppress(OSError):
        durable_files.sync_directory(path.parent)


def _build_file_creation_error(out: Path, error: OSError) -> InvalidFleetInputError:
    return InvalidFleetInputError(f"cannot create {out} ({diagnose_error(out, error)}); pass a new file name to --out.")


def create_operator_token(client: Client, cluster_files: SavedClusterDirectory) -> None:
    """Create the operator's personal token, which can be revoked and identifies the operator in events."""
    draft = cluster_files.folder / "token.new"
    draft.unlink(missing_ok=True)
    user = re.sub(r"[^A-Za-z0-9]+", "-", getpass.getuser()).strip("-")
    create_token_file(client, NewToken(name=f"admin-{user}-{secrets.token_hex(2)}", scope=Scope.ADMIN), draft)
    draft.rename(cluster_files.operator_token_path)
    _sync_file_name(cluster_files.operator_token_path)
