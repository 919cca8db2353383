"""Decides where a voter without certificates of its own gets the cluster's CA and root token. It writes no files.

The sources, in order of precedence:

    <data-dir>/credentials/    stored at the first start
    a voter join value         copied from another voter
    newly created              only by the first voter of a new cluster
"""

from __future__ import annotations

import datetime as dt
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Any

from executors.storage.addresses import is_loopback
from executors.storage.disk_errors import diagnose_error, exists_or_raise
from ringrift_cluster.config.members import Member, SettingsError, parse_voter_list, read_secret
from ringrift_cluster.config.node_settings import Role, Settings
from ringrift_cluster.security import certs
from ringrift_cluster.security.join_value import VoterJoinValue
from ringrift_cluster.security.secret_text import generate_secret
from ringrift_cluster.security.tls import SELF_ISSUED_CERTIFICATE_FILE

CREDENTIALS_DIRECTORY = "credentials"
#: With any of these settings, the operator provides the node's credentials, or has chosen to run without them.
_SECURITY_SETTINGS = (
    *("tls_cert", "tls_key", "tls_ca", "tls_transition", "insecure", "auth_token", "auth_token_file"),
    *("cluster_secret", "cluster_secret_file", "join_token", "join_token_file"),
)


class CredentialFiles:
    """The credentials in a data directory. The layout is that of a saved cluster, so RINGRIFT_HOME can name it."""

    def __init__(self, data_dir: Path) -> None:
        self.folder = data_dir / CREDENTIALS_DIRECTORY
        self.certs_dir = self.folder / "certs"
        self.ca_cert = self.certs_dir / "ca.crt"
        self.ca_key = self.certs_dir / "ca.key"
        self.cert = self.certs_dir / SELF_ISSUED_CERTIFICATE_FILE
        self.key = self.cert.with_suffix(".key")
        #: Written after the CA, so the credentials are complete if this file exists.
        self.root_token = self.folder / "token"
        self.join_value = self.folder / "voter-join"


class CredentialSource(Enum):
    STORED = auto()
    JOIN_VALUE = auto()
    CREATED = auto()


@dataclass(frozen=True, repr=False)
class VoterCredentials:
    """The secrets that all voters share."""

    source: CredentialSource
    authority: certs.KeyPair
    root_token: str


def find_voter_credentials(
    settings: Settings, value: VoterJoinValue | None, own_entry: Member | None
) -> VoterCredentials | None:
    """Return the shared credentials, or None if this node uses none. Raises SettingsError."""
    files = CredentialFiles(settings.data_dir)
    stored = _read_stored_credentials(files)
    security_setting = next((name for name in _SECURITY_SETTINGS if getattr(settings, name)), "")
    if stored is not None:
        if security_setting:
            raise SettingsError(
                f"This node uses the CA and the root token in {files.folder}; remove the setting {security_setting},"
                " or move that directory elsewhere to provide the node's credentials yourself."
            )
        if value is not None and value.ca_key.encode() != stored.authority.key:
            raise SettingsError(
                f"The voter join value belongs to another cluster than the data directory {settings.data_dir}. To stay"
                " in that directory's cluster, omit the value; to join the other cluster, use a different --data-dir."
            )
        return stored
    if value is not None:
        if security_setting:
            raise SettingsError(f"The voter join value provides TLS and the root token; remove {security_setting}.")
        _check_node_may_use_value(settings, value, own_entry)
        authority = certs.KeyPair(value.ca.encode(), value.ca_key.encode())
        return VoterCredentials(CredentialSource.JOIN_VALUE, _check_authority(authority, "the join value"), value.token)
    if security_setting or own_entry is None or not _listens_on_network(settings, own_entry):
        return None
    _check_node_may_create_credentials(settings, own_entry)
    authority = certs.create_ca_key_pair(
        certs.DEFAULT_AUTHORITY_NAME, dt.datetime.now(dt.UTC), certs.DEFAULT_AUTHORITY_DAYS
    )
    return VoterCredentials(CredentialSource.CREATED, authority, generate_secret())


def derive_settings_from_credentials(
    settings: Settings, credentials: VoterCredentials, own_entry: Member | None
) -> dict[str, Any]:
    """Return the settings with which a node serves TLS, requires tokens and accepts the other voters."""
    files = CredentialFiles(settings.data_dir)
    derived: dict[str, Any] = {
        "auth_token": credentials.root_token,
        "tls_ca": files.ca_cert,
        "tls_cert": files.cert,
        "tls_key": files.key,
    }
    hosts = [own_entry.host] if own_entry else [voter.host for voter in parse_voter_list(settings.cluster)]
    if "bind" not in settings.model_fields_set and (own_entry or settings.advertise) and not is_loopback(hosts[0]):
        derived["bind"] = "::" if ":" in hosts[0] else "0.0.0.0"  # noqa: S104 - protected by TLS and tokens
    if own_entry is not None:
        # The entry may have been found through the default of `bind`, which has just changed.
        derived["node_id"] = settings.node_id or own_entry.id
    else:
        derived["role"] = Role.FOLLOWER  # Until `cluster voters add` promotes the node.
    return derived


def format_copy_advice(host: str) -> str:
    return (
        f"copy the file {CREDENTIALS_DIRECTORY}/voter-join from the data directory of {host} (by default"
        f" {Settings.model_fields['data_dir'].default}) to this machine, and pass it with --join-file"
    )


def has_raft_log(data_dir: Path) -> bool:
    """Return whether a voter has run in the directory, including one that has since been removed."""
    return any(data_dir.glob("raft*/*"))


def _listens_on_network(settings: Settings, own_entry: Member) -> bool:
    if is_loopback(own_entry.host):
        return False
    # Without --bind, --advertise names a proxy or a tunnel in front of a loopback address.
    return not is_loopback(settings.bind) if "bind" in settings.model_fields_set else settings.advertise is None


def _read_stored_credentials(files: CredentialFiles) -> VoterCredentials | None:
    try:
        if not exists_or_raise(files.root_token):
            return None
        authority = certs.KeyPair(files.ca_cert.read_bytes(), files.ca_key.read_bytes())
    except OSError as error:
        problem = diagnose_error(files.folder, error)
        raise SettingsError(f"Cannot read the cluster's credentials from {problem.path}: {problem}.") from error
    token = read_secret(files.root_token, "The root token")
    assert token is not None
    return VoterCredentials(
        CredentialSource.STORED, _check_authority(authority, str(files.certs_dir)), token.get_secret_value()
    )


def _check_authority(authority: certs.KeyPair, location: str) -> certs.KeyPair:
    try:
        certs.load_ca_certificate_and_key(authority)
    except certs.CertificateError as error:
        raise SettingsError(f"The CA in {location} is unusable: {error}; copy it again from a voter.") from error
    return authority


def _check_node_may_use_value(settings: Settings, value: VoterJoinValue, own_entry: Member | None) -> None:
    is_future_voter = settings.role is Role.VOTER and settings.advertise is not None
    if settings.role is Role.FOLLOWER or settings.ephemeral or not (own_entry or is_future_voter):
        raise SettingsError(
            "This node would be a follower, but the join value is for voters and contains the CA key and the root"
            " token. For a follower, delete the value from this machine, and create one with `ringrift-node nodes"
            " join-command`. If --cluster lists this machine, name it with --node-id. To add it as a new voter, pass"
            " --role voter, --node-id and --advertise."
        )
    # Voters that start their Raft logs with different lists do not form a cluster.
    if not has_raft_log(settings.data_dir) and parse_voter_list(settings.cluster) != parse_voter_list(value.cluster):
        raise SettingsError(
            f"The voter join value is for --cluster {','.join(value.cluster)}, but this node has --cluster"
            f" {','.join(settings.cluster)}; use the value's list, or copy the value of the right cluster."
        )


def _check_node_may_create_credentials(settings: Settings, own_entry: Member) -> None:
    if has_raft_log(settings.data_dir):
        raise SettingsError(
            f"The data directory {settings.data_dir} belongs to an existing cluster, but voter {own_entry.id} has no"
            " credentials for it. Start the voter with the TLS, token and network settings that it had before, or pass"
            " the cluster's voter join value with --join-file. To start a new cluster, use a different --data-dir."
        )
    # The list is sorted by ID, so all voters agree on the first, in whichever order their settings list them.
    first_voter = parse_voter_list(settings.cluster)[0]
    if own_entry != first_voter:
        raise SettingsError(
            f"Voter {own_entry.id} needs the cluster's voter join value, which voter {first_voter.id} creates at its"
            f" first start. Run this command on {first_voter.host} first. Then {format_copy_advice(first_voter.host)}."
        )
