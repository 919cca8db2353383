"""Checks that a node which listens on the network has TLS and tokens, or describes what --insecure exposes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from executors.storage.addresses import is_loopback
from ringrift_cluster.config.members import Member, SettingsError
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


def reject_insecure_bind(
    settings: Settings,
    role: Role,
    encrypted: bool,
    requires_token: bool,
    *,
    own_entry: Member | None = None,
    missing_addresses: Sequence[str] = (),
) -> None:
    """Raise one SettingsError that lists everything that a node lacks to listen on the network.

    `missing_addresses` describes the settings without which other nodes cannot reach this node.
    """
    if is_loopback(settings.bind) and not missing_addresses:
        return
    missing = [*missing_addresses, *_list_missing_protections(settings, role, encrypted, requires_token)]
    if not missing:
        return
    needs = "; and ".join(missing)
    if role is Role.FOLLOWER:
        raise SettingsError(
            f"To listen on {settings.bind}, this follower needs {needs}. A follower also works without --bind. If this"
            " machine is one of the voters, name it with --node-id."
        )
    name = f"voter {own_entry.id}" if own_entry else "a voter"
    raise SettingsError(
        f"To listen on the network, {name} needs {needs}. The voters of a new cluster set up TLS and tokens themselves"
        f" if --cluster lists their network addresses and they have no TLS, token or secret settings. {GROWTH_HINT}."
    )


def _list_missing_protections(settings: Settings, role: Role, encrypted: bool, requires_token: bool) -> Iterator[str]:
    tls_files = {"--tls-cert": settings.tls_cert, "--tls-key": settings.tls_key, "--tls-ca": settings.tls_ca}
    missing_tls_options = ", ".join(option for option, path in tls_files.items() if path is None)
    if settings.insecure:
        if role is Role.VOTER and not encrypted and settings.cluster_secret is None:
            yield "a cluster secret (--cluster-secret-file)"
        if missing_tls_options and (settings.tls_cert or settings.tls_key or (settings.tls_ca and role is Role.VOTER)):
            yield f"the rest of its TLS files ({missing_tls_options})"
        return
    if not encrypted:
        yield f"TLS ({missing_tls_options or 'without --tls-transition, or with --insecure until the transition ends'})"
    if not requires_token:
        yield f"a token (--auth-token-file{'' if role is Role.VOTER else ' or --join-token-file'})"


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
