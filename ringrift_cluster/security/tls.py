"""A node's TLS contexts, which are reloaded when their files change.

    http_server                 presents this node's certificate; clients authenticate with tokens
    http_client                 trusts only the cluster's CA
    link_server, link_client    used between voters; both ends need a voter certificate

New handshakes use the reloaded files. Existing connections stay open unless the remote certificate has been revoked in
`ca.crl`, next to `ca.crt`. OpenSSL checks certificates only during the handshake, so this module checks for revocation
on every read and write. Inconsistent files, such as a new certificate with the old key, are ignored until they match.
"""

from __future__ import annotations

import asyncio
import datetime as dt
import logging
import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import anyio

from executors.storage.disk_errors import diagnose_error
from ringrift_cluster.security import certs
from ringrift_cluster.security.certs import (
    CertificateError,
    CertificateInfo,
    explain_invalid_pem,
    find_certificate_problem,
    node_identity_from_uris,
    read_certificate,
)
from ringrift_cluster.security.trust import revocation_list_path

log = logging.getLogger("ringrift.tls")

#: Interval at which the files are checked for changes.
RELOAD_INTERVAL_S = 2.0
#: Number of days before a certificate expires at which warnings start.
WARNING_DAYS = 21
#: The name under which `fleet create` and `fleet add-voter` store a certificate on a machine.
FLEET_CERTIFICATE_FILE = "tls_cert"
#: The name of the certificate that a voter with the CA key issues to itself at each start.
SELF_ISSUED_CERTIFICATE_FILE = "self-issued.crt"


class TlsError(Exception):
    """The TLS files cannot be used. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class TlsFiles:
    """Paths of the PEM files. A node without a certificate uses TLS only as a client and serves plain HTTP."""

    ca: Path
    cert: Path | None = None
    key: Path | None = None


@dataclass(slots=True)
class _SharedRevocationListHolder:
    """A mutable reference to the current revocations, shared by all TLS contexts of a node."""

    revocations: certs.RevocationLists


class _RevocationCheckMixin:
    """A mixin for SSLObject and SSLSocket that fails the connection if the remote certificate is revoked."""

    _checked_revocations: certs.RevocationLists | None = None

    def do_handshake(self, *args: Any) -> None:
        super().do_handshake(*args)  # type: ignore[misc]
        if self._is_revoked():
            raise ssl.SSLCertVerificationError("the remote certificate is revoked")

    def read(self, *args: Any) -> Any:
        self._raise_if_revoked()
        return super().read(*args)  # type: ignore[misc]

    def write(self, data: Any) -> int:
        self._raise_if_revoked()
        return super().write(data)  # type: ignore[misc, no-any-return]

    def _is_revoked(self) -> bool:
        """Return whether the remote certificate is revoked. The result is cached until the revocations change."""
        revocations: certs.RevocationLists = self.context.current.revocations  # type: ignore[attr-defined]
        if revocations is self._checked_revocations:
            return False
        peer_certificate = self.getpeercert(True)  # type: ignore[attr-defined]
        if peer_certificate and revocations.is_der_certificate_revoked(peer_certificate):
            return True
        self._checked_revocations = revocations
        return False

    def _raise_if_revoked(self) -> None:
        if self._checked_revocations is not None and self._is_revoked():
            log.warning(
                'event=tls_ended peer=%s reason="its certificate is revoked"',
                (get_peer_identity_from_certificate(self) or "?")[0],  # type: ignore[arg-type]
            )
            raise _CertificateRevokedError("the remote certificate is revoked")


class _CertificateRevokedError(ConnectionError, anyio.BrokenResourceError):
    """An error that asyncio, blocking clients and httpx all treat as a broken connection."""


class _RevocationCheckingSSLObject(_RevocationCheckMixin, ssl.SSLObject):
    """An SSLObject with revocation checks, used by asyncio."""


class _RevocationCheckingSSLSocket(_RevocationCheckMixin, ssl.SSLSocket):
    """An SSLSocket with revocation checks, used by blocking clients. `recv` is covered because it calls `read`."""

    def send(self, *args: Any) -> int:
        self._raise_if_revoked()
        return super().send(*args)


class _RevocationCheckingContext(ssl.SSLContext):
    sslobject_class = _RevocationCheckingSSLObject
    sslsocket_class = _RevocationCheckingSSLSocket
    current: _SharedRevocationListHolder

    @classmethod
    def create(cls, protocol: int, current: _SharedRevocationListHolder) -> _RevocationCheckingContext:
        context = cls(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.current = current
        return context


def get_peer_identity_from_certificate(peer: ssl.SSLObject | ssl.SSLSocket | None) -> tuple[str, bool] | None:
    """Return (node ID, is voter) from the remote certificate of a connection, or None."""
    certificate = peer.getpeercert() if peer is not None else None
    names = certificate.get("subjectAltName", ()) if certificate else ()
    return node_identity_from_uris([str(name[1]) for name in names if name[0] == "URI"])


def client_context(ca: Path) -> ssl.SSLContext:
    """Create a TLS context for HTTP clients of the cluster. The revocation list is read once. Raises TlsError."""
    return _make_client_context(ca, _SharedRevocationListHolder(_read_revocations(ca)))


class ReloadableSSLContext(ssl.SSLContext):
    """Delegates each new connection to a replaceable context. Updating a context in place would keep its old CAs."""

    delegate: ssl.SSLContext

    @classmethod
    def from_ssl_context(cls, delegate: ssl.SSLContext) -> ReloadableSSLContext:
        wrapper = cls(delegate.protocol)
        wrapper.delegate = delegate
        return wrapper

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        return self.delegate.wrap_bio(*args, **kwargs)

    def wrap_socket(self, *args: Any, **kwargs: Any) -> ssl.SSLSocket:
        return self.delegate.wrap_socket(*args, **kwargs)


class NodeTlsContexts:
    """A node's TLS contexts and the files from which they are loaded."""

    def __init__(self, files: TlsFiles) -> None:
        """Load the TLS files. Raises TlsError."""
        self.files = files
        self._current = _SharedRevocationListHolder(_read_revocations(files.ca))
        self.http_client = ReloadableSSLContext.from_ssl_context(_make_client_context(files.ca, self._current))
        self.http_server: ReloadableSSLContext | None = None
        self.certificate: CertificateInfo | None = None
        self._raft_contexts: tuple[ssl.SSLContext, ssl.SSLContext] | None = None
        self._loaded_signature = self._stat_tls_files()
        self._rejected_signature = self._loaded_signature
        #: The current problem with the TLS files, or empty.
        self.warning_message = ""
        if files.cert is not None:
            self._raft_contexts = self._make_raft_contexts()
            self.certificate = self._read_certificate_info()
            self.http_server = ReloadableSSLContext.from_ssl_context(self._make_server_context())
            self._warn_if_expiring()
        self.warning_message = self._describe_revocation_problem()

    @property
    def expiry_warning(self) -> str:
        """A message with advice if the certificate in use expires soon or has expired, or an empty string."""
        if self.certificate is None:
            return ""
        expiry = describe_certificate_expiry(self.files.cert, self.certificate, dt.datetime.now(dt.UTC))
        return f"{expiry}; {format_renewal_advice(self.files.cert, self.certificate.node_id)}" if expiry else ""

    # The consensus thread uses the next two contexts, so they are replaced together atomically.

    def raft_server_context(self) -> ssl.SSLContext:
        """Return the context for incoming connections from other voters."""
        assert self._raft_contexts is not None
        return self._raft_contexts[0]

    def raft_client_context(self) -> ssl.SSLContext:
        """Return the context for outgoing connections to other voters."""
        assert self._raft_contexts is not None
        return self._raft_contexts[1]

    def metrics(self) -> Mapping[str, float]:
        """Return metrics: the number of revoked certificates and the time until this node's certificate expires."""
        metrics = {"tls_revoked_certificates": float(len(self._current.revocations.certificates))}
        if self.certificate is not None:
            expires_at = dt.datetime.fromisoformat(self.certificate.not_after)
            metrics["tls_certificate_left_seconds"] = (expires_at - dt.datetime.now(dt.UTC)).total_seconds()
        return metrics

    async def reload_on_file_changes(self) -> None:
        """Reload the files whenever they change, until cancelled."""
        while True:
            await asyncio.sleep(RELOAD_INTERVAL_S)
            if await asyncio.to_thread(self._stat_tls_files) != self._loaded_signature:
                self.refresh()

    def refresh(self) -> None:
        """Reload the files, or keep the current contexts if the files are invalid. Call this on the HTTP event loop."""
        signature = self._stat_tls_files()
        try:
            # Build all contexts before replacing any, so that no context has a mismatched certificate and key.
            revocations = _read_revocations(self.files.ca)
            if revocations.is_older_than(self._current.revocations):
                raise TlsError(f"{revocation_list_path(self.files.ca)} is missing or older than the list in use")
            client = _make_client_context(self.files.ca, self._current)
            raft_contexts, certificate, server = None, None, None
            if self.files.cert is not None:
                raft_contexts = self._make_raft_contexts()
                certificate = self._read_certificate_info()
                server = self._make_server_context()
        except TlsError as error:
            self.warning_message = f"{error}; the previously loaded files remain in use"
            if signature != self._rejected_signature:
                self._rejected_signature = signature
                log.error("event=tls_not_renewed detail=%s", self.warning_message)
            return
        self.http_client.delegate = client
        if self.http_server is not None and server is not None:
            self.http_server.delegate = server
        self._raft_contexts, self.certificate = raft_contexts, certificate
        # Open connections check the new revocations at their next read or write.
        self._current.revocations = revocations
        self._loaded_signature, self.warning_message = signature, self._describe_revocation_problem()
        log.info("event=tls_renewed until=%s", certificate.not_after if certificate else "-")
        self._warn_if_expiring()

    def _stat_tls_files(self) -> tuple[tuple[int, int, int], ...]:
        file_stats = []
        for path in (self.files.ca, self.files.cert, self.files.key, revocation_list_path(self.files.ca)):
            try:
                stat = path.stat() if path is not None else None
            except OSError:
                stat = None
            file_stats.append((stat.st_ino, stat.st_size, stat.st_mtime_ns) if stat else (0, 0, 0))
        return tuple(file_stats)

    def _make_raft_contexts(self) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        server = _RevocationCheckingContext.create(ssl.PROTOCOL_TLS_SERVER, self._current)
        client = _RevocationCheckingContext.create(ssl.PROTOCOL_TLS_CLIENT, self._current)
        # Voters are identified by a URI (see `get_peer_identity_from_certificate`), not by host name.
        client.check_hostname = False
        for context in (server, client):
            context.verify_mode = ssl.CERT_REQUIRED
            _load_ca(context, self.files.ca)
            self._load_certificate_and_key(context)
        return server, client

    def _make_server_context(self) -> ssl.SSLContext:
        context = _RevocationCheckingContext.create(ssl.PROTOCOL_TLS_SERVER, self._current)
        self._load_certificate_and_key(context)
        return context

    def _load_certificate_and_key(self, context: ssl.SSLContext) -> None:
        cert, key = self.files.cert, self.files.key
        assert cert is not None
        try:
            context.load_cert_chain(cert, key)
        except ssl.SSLError as error:
            for path in (cert, key):
                if path is not None and (hint := explain_invalid_pem(path.read_bytes())):
                    raise TlsError(f"{path} is not a valid PEM file{hint}") from error
            raise TlsError(
                f"{cert} and {key} are not a matching certificate and key ({error.reason or error})"
            ) from error
        except OSError as error:
            raise TlsError(f"{cert} or {key} cannot be read ({diagnose_error(key or cert, error)})") from error

    def _read_certificate_info(self) -> CertificateInfo:
        """Read this node's certificate and verify that other nodes will accept it. Raises TlsError."""
        cert = self.files.cert
        assert cert is not None
        now = dt.datetime.now(dt.UTC)
        try:
            text = cert.read_bytes()
            certificate = read_certificate(text, now)
            problem = find_certificate_problem(text, self.files.ca.read_bytes(), now)
        except OSError as error:
            file_error = diagnose_error(cert, error)
            raise TlsError(f"{file_error.path} cannot be read ({file_error})") from error
        except CertificateError as error:
            raise TlsError(f"{cert}: {error}") from error
        if problem:
            raise TlsError(f"the certificate {cert} is invalid: {problem}")
        previous = self.certificate
        if previous is None:
            return certificate
        loses_voter_role = previous.voter and not certificate.voter
        if certificate.node_id != previous.node_id or loses_voter_role:
            raise TlsError(f"{cert} is for a different node or role than the certificate in use ({previous.node_id})")
        return certificate

    def _describe_revocation_problem(self) -> str:
        """Return a non-fatal problem with the loaded files that replacing them would fix, or an empty string."""
        cert = self.files.cert
        if self._current.revocations.foreign:
            return _format_untrusted_crl_message(self.files.ca)
        if self.certificate is None or not self._current.revocations.is_revoked(self.certificate):
            return ""
        advice = format_renewal_advice(cert, self.certificate.node_id, is_revoked=True)
        return f"the certificate {cert} is revoked, so other nodes reject it; {advice}"

    def _warn_if_expiring(self) -> None:
        if self.certificate is not None and (warning := self.expiry_warning):
            days_left = self.certificate.days_left
            log.warning("event=tls_ends_soon cert=%s days=%d detail=%s", self.files.cert, days_left, warning)


def describe_certificate_expiry(cert: Path | None, certificate: CertificateInfo, now: dt.datetime) -> str:
    """Return a message if the certificate expires within 21 days and is in the last third of its validity period."""
    valid_from, expires_at = map(dt.datetime.fromisoformat, (certificate.not_before, certificate.not_after))
    if expires_at - now >= min(dt.timedelta(days=WARNING_DAYS), (expires_at - valid_from) / 3):
        return ""
    if now >= expires_at:
        return f"the certificate {cert} expired on {expires_at:%Y-%m-%d}, so new connections are rejected"
    return f"the certificate {cert} expires on {expires_at:%Y-%m-%d} and will then be rejected"


def format_renewal_advice(cert: Path | None, node_id: str, *, is_revoked: bool = False) -> str:
    """Return how to renew a node's certificate, which depends on the command that installed the certificate."""
    if cert is not None and cert.name == SELF_ISSUED_CERTIFICATE_FILE:
        return f"run `ringrift-node nodes restart {node_id}`, because the node renews its certificate at each start"
    if cert is not None and cert.name == FLEET_CERTIFICATE_FILE:
        # The command skips a revoked certificate unless its machine is named.
        if is_revoked:
            return f"run `ringrift-node fleet renew-certs {node_id}`"
        return "run `ringrift-node fleet renew-certs`"
    return f"run `ringrift-node cluster certs renew {node_id}`, and copy the new certificate and key to the node"


def _format_untrusted_crl_message(ca: Path) -> str:
    return (
        f"{revocation_list_path(ca)} contains no revocation list signed by a CA in {ca}, so no certificate is treated"
        " as revoked; remove the file, or replace it with a list signed by such a CA"
    )


def _make_client_context(ca: Path, current: _SharedRevocationListHolder) -> ssl.SSLContext:
    context = _RevocationCheckingContext.create(ssl.PROTOCOL_TLS_CLIENT, current)
    _load_ca(context, ca)
    return context


def _read_revocations(ca: Path) -> certs.RevocationLists:
    """Read the revocation list next to `ca`. If the file does not exist, nothing is revoked. Raises TlsError."""
    path = revocation_list_path(ca)
    try:
        authorities = ca.read_bytes()
        try:
            text = path.read_bytes()
        except FileNotFoundError:
            return certs.make_empty_revocation_lists(authorities)
        revocations = certs.read_revocations(text, authorities)
        if revocations.foreign:
            log.warning("event=tls_list_foreign detail=%s", _format_untrusted_crl_message(ca))
        return revocations
    except OSError as error:
        file_error = diagnose_error(path, error)
        raise TlsError(f"{file_error.path} cannot be read ({file_error})") from error
    except CertificateError as error:
        raise TlsError(f"{path}: {error}") from error
    except ValueError as error:
        raise _build_missing_ca_error(ca) from error


def _build_missing_ca_error(ca: Path) -> TlsError:
    return TlsError(f"{ca} does not contain a PEM CA certificate{explain_invalid_pem(ca.read_bytes())}")


def _load_ca(context: ssl.SSLContext, ca: Path) -> None:
    try:
        context.load_verify_locations(cafile=ca)
    except ssl.SSLError as error:
        raise _build_missing_ca_error(ca) from error
    except OSError as error:
        raise TlsError(f"{ca} cannot be read ({diagnose_error(ca, error)})") from error
