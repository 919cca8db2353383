"""Checks that a node which listens on the network has TLS and tokens, or describes what --insecure exposes."""

from __future__ import annotations

from executors.storage.addresses import is_loopback
from ringrift_cluster.config.members import SettingsError
from ringrift_cluster.config.node_settings import Role, Settings
from ringrift_cluster.security.tls import TlsFiles

#: The advice for every attempt to connect other machines to a local node. It has no final period.
GROWTH_HINT = (
    "To grow a local run to several machines, run `ringrift-node fleet create NAME=USER@HOST --carry-over`, which sets"
    " up TLS and tokens"
)


def resolve_tls_files(settings: Settings, role: Role) -> TlsFiles | None:
    """Return the TLS file paths, or None if TLS is not configured. Raises SettingsError if the set is incomplete."""
    cert, key, ca = settings.tls_cert, settings.tls_key, settings.tls_ca
    if (cert is None) != (key is None) or (cert is not None and ca is None):
        raise SettingsError("Incomplete TLS configuration; set all three of --tls-cert, --tls-key and --tls-ca.")
    if ca is None:
        if settings.tls_transition:
            raise SettingsError("--tls-transition requires certificates; set --tls-cert, --tls-key and --tls-ca.")
        return None
    if cert is None and role is Role.VOTER:
        raise SettingsError(
            "A voter with --tls-ca (or RINGRIFT_TLS_CA) needs its own certificate; also set --tls-cert and --tls-key."
            " If the cluster does not use TLS, run `unset RINGRIFT_TLS_CA` before starting the node."
        )
    return TlsFiles(ca, cert, key)


def reject_insecure_bind(settings: Settings, role: Role, encrypted: bool, requires_token: bool) -> None:
    """Raise SettingsError for a non-loopback bind address without TLS or tokens, unless --insecure is set."""
    if is_loopback(settings.bind):
        return
    if not settings.insecure and not (encrypted and requires_token):
        token_flags = "--auth-token-file" if role is Role.VOTER else "--auth-token-file or --join-token-file"
        missing = []
        if not encrypted:
            missing.append("its traffic is not encrypted (--tls-cert, --tls-key, --tls-ca)")
        if not requires_token:
            missing.append(f"it accepts requests without a token ({token_flags})")
        raise SettingsError(
            f"--bind {settings.bind} exposes this node to the network, but {' and '.join(missing)}; set the missing"
            f" options, bind to 127.0.0.1, or pass --insecure if you trust everyone on that network. {GROWTH_HINT}."
        )
    if role is Role.VOTER and settings.cluster_secret is None and not encrypted:
        raise SettingsError(
            f"A voter that listens on {settings.bind} needs a cluster secret to authenticate the other voters; set"
            " --cluster-secret-file (or RINGRIFT_CLUSTER_SECRET) to the same secret on every voter, or enable TLS."
        )


def build_insecure_mode_warning(settings: Settings, encrypted: bool, requires_token: bool) -> str:
    """Return a warning that describes what --insecure exposes to the network, or an empty string."""
    if is_loopback(settings.bind) or (encrypted and requires_token):
        return ""
    if not encrypted and not requires_token:
        return (
            f"insecure: anyone who can reach {settings.bind} has full read and write access, and traffic is not"
            " encrypted"
        )
    if requires_token:
        return f"insecure: traffic on {settings.bind}, including tokens, is not encrypted"
    return f"insecure: no token is required, so anyone who can reach {settings.bind} has full read and write access"
