"""Stores the CA and the root token of a voter in its data directory, and connects its owner's commands."""

from __future__ import annotations

import logging
import os
import shlex
import socket
import ssl
import sys
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from executors.storage.durable_files import sync_directory, write_atomically
from ringrift_cluster.client.defaults import CONNECTION_VARIABLES, SavedClusterDirectory
from ringrift_cluster.config.derived_config import NodeConfig
from ringrift_cluster.config.members import Member, SettingsError
from ringrift_cluster.config.voter_credentials import (
    CredentialFiles,
    CredentialSource,
    VoterCredentials,
    format_copy_advice,
    has_raft_log,
)
from ringrift_cluster.fleet.certificate_files import VOTER_DAYS, utc_now
from ringrift_cluster.node.setup_steps import format_setup_steps
from ringrift_cluster.security.certs import CertificateError, issue_certificate
from ringrift_cluster.security.join_value import VoterJoinValue

log = logging.getLogger("ringrift.node")

PROBE_TIMEOUT_S = 2.0


def reject_credentials_of_other_cluster(config: NodeConfig, credentials: VoterCredentials) -> None:
    """Raise SettingsError if other voters are running, and all of them have another CA than new credentials."""
    others = [voter for voter in config.voters if voter.id != config.node_id]
    if credentials.source is CredentialSource.STORED or not others:
        return
    context = ssl.create_default_context(cadata=credentials.authority.cert.decode())
    context.check_hostname = False
    with ThreadPoolExecutor(len(others)) as pool:
        results = list(pool.map(partial(_is_voter_trusted, context), others))
    if any(results) or False not in results:
        return
    voter = others[results.index(False)]
    problem = "The voter join value belongs to another cluster"
    if credentials.source is CredentialSource.CREATED:
        problem = f"Voter {config.node_id} cannot create a new cluster"
    raise SettingsError(
        f"{problem}, because a server with other credentials is already running at the address of voter {voter.id},"
        f" {voter.address}. To join its cluster, {format_copy_advice(voter.host)}. Otherwise, stop that server first."
    )


def _is_voter_trusted(context: ssl.SSLContext, voter: Member) -> bool | None:
    """Return whether the voter has a certificate that the context trusts, or None if the voter does not respond."""
    try:
        with socket.create_connection((voter.host, voter.port), PROBE_TIMEOUT_S) as link, context.wrap_socket(link):
            return True
    except ssl.SSLEOFError:
        return None  # A port forwarder accepts and closes connections while its target is down.
    except ssl.SSLError:
        return False
    except OSError, UnicodeError:
        return None


def set_up_credentials(config: NodeConfig, credentials: VoterCredentials) -> None:
    """Write the files of a starting node, which has locked its data directory. Raises OSError and SettingsError."""
    _store_credentials(config, credentials)
    preparations = _save_connection(config)
    # A first start that was interrupted has stored the credentials, but may not have printed the steps.
    is_new_cluster = credentials.source is not CredentialSource.JOIN_VALUE and not has_raft_log(config.data_dir)
    if is_new_cluster and config.node_id == config.voters[0].id:
        sys.stderr.write(format_setup_steps(config, preparations))


def _store_credentials(config: NodeConfig, credentials: VoterCredentials) -> None:
    """Store new credentials, and renew the node's certificate and the voter join value."""
    files, authority = CredentialFiles(config.data_dir), credentials.authority
    try:
        pair = issue_certificate(authority, config.node_id, True, [config.advertise_host], utc_now(), VOTER_DAYS)
    except CertificateError as error:
        raise SettingsError(f"cannot issue a certificate for {config.node_id}: {error}") from error
    for folder in (files.folder, files.certs_dir):
        folder.mkdir(mode=0o700, exist_ok=True)
    if credentials.source is not CredentialSource.STORED:
        write_atomically(files.ca_key, authority.key, mode=0o600)
        write_atomically(files.ca_cert, authority.cert)
        sync_directory(files.certs_dir)
        write_atomically(files.root_token, f"{credentials.root_token}\n".encode(), mode=0o600)
        sync_directory(files.folder)
        sync_directory(config.data_dir)
    write_atomically(files.key, pair.key, mode=0o600)
    write_atomically(files.cert, pair.cert)
    value = VoterJoinValue(config.cluster, authority.cert.decode(), authority.key.decode(), credentials.root_token)
    write_atomically(files.join_value, f"{value.encode()}\n".encode(), mode=0o600)


def _save_connection(config: NodeConfig) -> list[str]:
    """Make this cluster the default of the owner's commands, unless another cluster is saved.

    Return the shell commands that the owner must run before those commands reach this cluster. Raises OSError.
    """
    own_files = SavedClusterDirectory(CredentialFiles(config.data_dir).folder)
    # This node comes first, because `nodes shutdown` without a node ID stops the node at the first address.
    urls = list(dict.fromkeys([config.url, *(voter.url for voter in config.voters)]))
    own_files.save_api_addresses(urls)
    variables = [name for name in CONNECTION_VARIABLES if os.environ.get(name)]
    preparations = [f"unset {' '.join(variables)}"] if variables else []
    try:
        _link_saved_cluster(SavedClusterDirectory.for_current_user(), own_files, urls)
    except (OSError, RuntimeError) as error:
        export = f"export RINGRIFT_HOME={shlex.quote(str(own_files.folder))}"
        log.warning("event=connection_not_saved detail=%s", f"{error}; to connect to this cluster, run: {export}")
        preparations.append(export)
    return preparations


def _link_saved_cluster(saved: SavedClusterDirectory, own_files: SavedClusterDirectory, urls: list[str]) -> None:
    """Link instead of copying, so that each secret has one file. Raises OSError."""
    if saved.certs_dir.resolve() != own_files.certs_dir.resolve():
        if any(map(os.path.lexists, (saved.api_addresses_path, saved.certs_dir, saved.operator_token_path))):
            raise FileExistsError(f"another cluster is saved in {saved.folder}")
        saved.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        saved.certs_dir.symlink_to(own_files.certs_dir)
    if not os.path.lexists(saved.operator_token_path):
        saved.operator_token_path.symlink_to(own_files.operator_token_path)
    saved.save_api_addresses(urls)
