"""A small certificate authority (CA) with one key per cluster and one certificate per node (X.509, ECDSA P-256).

A certificate identifies its node by a URI, `urn:ringrift:voter:ID` or `urn:ringrift:node:ID`, which voters verify. It
also lists the node's host names, which HTTP clients verify.

The CA signs a certificate revocation list (CRL, RFC 5280), stored as `ca.crl` next to `ca.crt`. A CRL stays valid until
a newer CRL from the same CA replaces it, so failing to renew it does not lock out any node.
"""

from __future__ import annotations

import datetime as dt
import ipaddress
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from urllib.parse import quote, unquote

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from msgspec import Struct

from executors.text import files as text_files

_VOTER, _NODE = "urn:ringrift:voter:", "urn:ringrift:node:"
#: Certificates are backdated so that a machine whose clock is slightly behind accepts them.
BACKDATED = dt.timedelta(minutes=10)
#: Hosts included in every certificate, so that it is valid for requests from the node's own machine.
LOOPBACK_HOSTS = ("localhost", "127.0.0.1", "::1")
DEFAULT_AUTHORITY_NAME = "ringrift cluster authority"
DEFAULT_AUTHORITY_DAYS = 3650


class CertificateError(Exception):
    """A certificate, key or revocation list is invalid or does not belong to this CA."""


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A certificate and its private key, both PEM."""

    cert: bytes
    key: bytes


class CertificateInfo(Struct, frozen=True):
    """The contents of a certificate. Times are in UTC, in ISO 8601 format."""

    subject: str
    issuer: str
    #: Empty for a CA certificate.
    node_id: str
    voter: bool
    authority: bool
    hosts: tuple[str, ...]
    not_before: str
    not_after: str
    days_left: int
    sha256: str
    #: In hexadecimal, as `cluster certs revoke` expects it.
    serial: str


def node_identity_from_uris(uris: Sequence[str]) -> tuple[str, bool] | None:
    """Return (node ID, is voter) from a certificate's URIs, or None unless they identify exactly one node."""
    identities = [
        (unquote(uri[len(prefix) :]), prefix == _VOTER)
        for uri in uris
        for prefix in (_VOTER, _NODE)
        if uri.startswith(prefix)
    ]
    return identities[0] if len(identities) == 1 else None


def create_ca_key_pair(name: str, now: dt.datetime, days: int) -> KeyPair:
    """Create a CA that can sign node certificates but not intermediate CAs."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    return _encode_key_pair(_make_ca_certificate_builder(subject, key, now, days).sign(key, hashes.SHA256()), key)


def _make_ca_certificate_builder(
    subject: x509.Name, key: ec.EllipticCurvePrivateKey, now: dt.datetime, days: int
) -> x509.CertificateBuilder:
    return (
        _make_certificate_builder(subject, subject, key, now, days)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_build_key_usage_extension(signs_certificates=True), critical=True)
    )


def create_browser_ca_certificate(authority: KeyPair, hosts: Sequence[str], now: dt.datetime) -> bytes:
    """Return a name-constrained copy of the CA certificate (PEM) that is valid only for `hosts`.

    A browser that imports this certificate trusts node certificates for these hosts, but not for any other site.
    """
    issuer, signer = load_ca_certificate_and_key(authority)
    days = (issuer.not_valid_after_utc - now).days
    # X.509 does not restrict a name type that has no constraint, so `LOOPBACK_HOSTS` ensures that both DNS names and
    # IPs are listed.
    allowed = [_build_name_constraint(host) for host in dict.fromkeys((*hosts, *LOOPBACK_HOSTS))]
    cert = (
        _make_ca_certificate_builder(issuer.subject, signer, now, days)
        .add_extension(x509.NameConstraints(permitted_subtrees=allowed, excluded_subtrees=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .sign(signer, hashes.SHA256())
    )
    return cert.public_bytes(serialization.Encoding.PEM)


def find_hosts_missing_from_browser_ca(browser_authority: bytes, hosts: Sequence[str]) -> list[str]:
    """Return the hosts that a certificate from `create_browser_ca_certificate` does not list. Raises CertificateError.

    If any name in a certificate is not permitted, browsers reject it for all of its names (RFC 5280, 4.2.1.10).
    """
    for extension in _load_certificate(browser_authority).extensions:
        if isinstance(extension.value, x509.NameConstraints):
            return [
                host for host in hosts if _build_name_constraint(host) not in (extension.value.permitted_subtrees or ())
            ]
    return []


def _build_name_constraint(host: str) -> x509.GeneralName:
    """Return a name constraint that permits a single IP address, or a host name and its subdomains."""
    name = _build_subject_alt_name(host.removeprefix("*."))
    return x509.IPAddress(ipaddress.ip_network(name.value)) if isinstance(name, x509.IPAddress) else name


def issue_certificate(
    authority: KeyPair, node_id: str, voter: bool, hosts: Sequence[str], now: dt.datetime, days: int
) -> KeyPair:
    """Generate a key and issue a certificate for a node. Raises CertificateError."""
    issuer, signer = load_ca_certificate_and_key(authority)
    key = ec.generate_private_key(ec.SECP256R1())
    uri = (_VOTER if voter else _NODE) + quote(node_id, safe="")
    names = [
        x509.UniformResourceIdentifier(uri),
        *(_build_subject_alt_name(h) for h in dict.fromkeys((*hosts, *LOOPBACK_HOSTS))),
    ]
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, node_id[:64])])
    cert = (
        _make_certificate_builder(subject, issuer.subject, key, now, days)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_build_key_usage_extension(signs_certificates=False), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False
        )
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
        .sign(signer, hashes.SHA256())
    )
    return _encode_key_pair(cert, key)


def load_ca_certificate_and_key(pair: KeyPair) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    """Load a CA's certificate and key. Raises CertificateError if the certificate is not a CA's or the key differs."""
    issuer, signer = _load_certificate(pair.cert), _load_key(pair.key)
    if not _is_ca_certificate(issuer):
        raise CertificateError("ca.crt is not a CA certificate; restore the original CA certificate")
    if signer.public_key() != issuer.public_key():
        raise CertificateError("the CA key does not match the CA certificate")
    return issuer, signer


def _is_ca_certificate(cert: x509.Certificate) -> bool:
    return any(isinstance(e.value, x509.BasicConstraints) and e.value.ca for e in cert.extensions)


def read_certificate(cert: bytes, now: dt.datetime) -> CertificateInfo:
    """Parse the first certificate in PEM data. Raises CertificateError."""
    certificate = _load_certificate(cert)
    names: list[str] = []
    uris: list[str] = []
    for extension in certificate.extensions:
        if isinstance(extension.value, x509.SubjectAlternativeName):
            uris = extension.value.get_values_for_type(x509.UniformResourceIdentifier)
            names += extension.value.get_values_for_type(x509.DNSName)
            names += map(str, extension.value.get_values_for_type(x509.IPAddress))
    node = node_identity_from_uris(uris)
    return CertificateInfo(
        subject=certificate.subject.rfc4514_string(),
        issuer=certificate.issuer.rfc4514_string(),
        node_id=node[0] if node else "",
        voter=node is not None and node[1],
        authority=_is_ca_certificate(certificate),
        hosts=tuple(names),
        not_before=certificate.not_valid_before_utc.isoformat(),
        not_after=certificate.not_valid_after_utc.isoformat(),
        days_left=(certificate.not_valid_after_utc - now).days,
        sha256=certificate.fingerprint(hashes.SHA256()).hex(),
        serial=f"{certificate.serial_number:x}",
    )


def find_certificate_problem(cert: bytes, authorities: bytes, now: dt.datetime) -> str:
    """Return why nodes that trust `authorities` would reject the first certificate in `cert`, or an empty string.

    The certificate must be signed by a trusted CA or by another certificate in the same file. Raises CertificateError.
    """
    certificate = _load_certificate(cert)
    if now >= certificate.not_valid_after_utc:
        return f"it expired at {certificate.not_valid_after_utc.isoformat()}"
    if now < certificate.not_valid_before_utc:
        return f"it is not valid until {certificate.not_valid_before_utc.isoformat()}; check this machine's clock"
    signers = [*x509.load_pem_x509_certificates(authorities), *x509.load_pem_x509_certificates(cert)[1:]]
    if any(_is_signed_by(certificate, signer) for signer in signers):
        return ""
    return f"it is not signed by a trusted CA (its issuer is {certificate.issuer.rfc4514_string()})"


def _is_signed_by(cert: x509.Certificate, signer: x509.Certificate) -> bool:
    try:
        cert.verify_directly_issued_by(signer)
    except ValueError, TypeError, InvalidSignature:
        return False
    return True


def _make_certificate_builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, now: dt.datetime, days: int
) -> x509.CertificateBuilder:
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - BACKDATED)
        .not_valid_after(now + dt.timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _build_key_usage_extension(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _build_subject_alt_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        pass
    try:
        return x509.DNSName(host)
    except ValueError as error:
        raise CertificateError(f"{host!r} is neither a host name nor an IP address") from error


def explain_invalid_pem(data: bytes) -> str:
    """Return an error message suffix that explains why a certificate or key is not valid PEM, or an empty string."""
    if data.startswith(b"\x30\x82"):
        return "; the file is in binary (DER) format, so convert it to PEM with openssl"
    if b"-----BEGIN" not in data and "-----BEGIN" in text_files.decode_text(data, "replace"):
        return "; the file is encoded as UTF-16, so save it as UTF-8"
    if b"\r" in data and b"\n" not in data:
        return "; the file has classic Mac (CR) line endings, so convert them to LF"
    return ""


def _load_certificate(cert: bytes) -> x509.Certificate:
    try:
        return x509.load_pem_x509_certificate(cert)
    except ValueError as error:
        raise CertificateError(f"the file does not contain a PEM certificate{explain_invalid_pem(cert)}") from error


def _load_key(key: bytes) -> ec.EllipticCurvePrivateKey:
    try:
        private_key = serialization.load_pem_private_key(key, password=None)
    except (ValueError, TypeError) as error:
        raise CertificateError(f"the file does not contain an unencrypted PEM key{explain_invalid_pem(key)}") from error
    if not isinstance(private_key, ec.EllipticCurvePrivateKey):
        raise CertificateError("the CA key is not an elliptic curve key")
    return private_key


def _encode_key_pair(cert: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> KeyPair:
    return KeyPair(
        cert.public_bytes(serialization.Encoding.PEM),
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
    )


_CRL_BLOCK = re.compile(rb"-----BEGIN X509 CRL-----.+?-----END X509 CRL-----", re.DOTALL)


class RevocationReason(StrEnum):
    """X.509 reason codes for revoking a certificate."""

    UNSPECIFIED = "unspecified"
    KEY_COMPROMISE = "key-compromise"
    SUPERSEDED = "superseded"
    CESSATION = "cessation-of-operation"


_FLAGS = {
    RevocationReason.UNSPECIFIED: x509.ReasonFlags.unspecified,
    RevocationReason.KEY_COMPROMISE: x509.ReasonFlags.key_compromise,
    RevocationReason.SUPERSEDED: x509.ReasonFlags.superseded,
    RevocationReason.CESSATION: x509.ReasonFlags.cessation_of_operation,
}


@dataclass(frozen=True, slots=True)
class RevocationLists:
    """The revocation lists (CRLs) in one file. `numbers` maps each CA's fingerprint to the number of its CRL."""

    #: The issuer (RFC 4514) and hexadecimal serial number of each revoked certificate.
    certificates: frozenset[tuple[str, str]] = frozenset()
    numbers: Mapping[bytes, int] = field(default_factory=dict)
    #: Fingerprints of the CAs that were trusted when the file was read.
    trusted: frozenset[bytes] = frozenset()
    #: True if the file exists but contains no CRL signed by a trusted CA.
    foreign: bool = False

    def is_der_certificate_revoked(self, certificate: bytes) -> bool:
        """Return whether a DER-encoded certificate is revoked."""
        if not self.certificates:
            return False
        parsed = x509.load_der_x509_certificate(certificate)
        return (parsed.issuer.rfc4514_string(), f"{parsed.serial_number:x}") in self.certificates

    def is_revoked(self, certificate: CertificateInfo) -> bool:
        """Return whether the certificate is revoked."""
        return (certificate.issuer, certificate.serial) in self.certificates

    def is_older_than(self, before: RevocationLists) -> bool:
        """Return whether the CRL of a CA that is still trusted is missing, or older than in `before`."""
        return any(key in self.trusted and self.numbers.get(key, -1) < number for key, number in before.numbers.items())


def read_revocations(text: bytes, authorities: bytes) -> RevocationLists:
    """Parse the CRLs in PEM data, ignoring those that are not signed by one of `authorities` (PEM).

    Raises CertificateError if the data contains no CRL or a corrupt CRL.
    """
    trusted = x509.load_pem_x509_certificates(authorities)
    certificates: set[tuple[str, str]] = set()
    numbers: dict[bytes, int] = {}
    blocks = _CRL_BLOCK.findall(text)
    if not blocks:
        raise CertificateError("the file does not contain a certificate revocation list")
    for block in blocks:
        try:
            crl = x509.load_pem_x509_crl(block)
            signer = next((authority for authority in trusted if _is_crl_signed_by(crl, authority)), None)
            if signer is None:
                continue
            certificates.update((crl.issuer.rfc4514_string(), f"{entry.serial_number:x}") for entry in crl)
            key = signer.fingerprint(hashes.SHA256())
            numbers[key] = max(numbers.get(key, 0), _get_crl_number(crl))
        except ValueError as error:
            raise CertificateError(f"the file contains a corrupt certificate revocation list ({error})") from error
    fingerprints = frozenset(authority.fingerprint(hashes.SHA256()) for authority in trusted)
    return RevocationLists(frozenset(certificates), numbers, fingerprints, foreign=not numbers)


def make_empty_revocation_lists(authorities: bytes) -> RevocationLists:
    """Return an empty `RevocationLists`, for a node that has no CRL file."""
    trusted = x509.load_pem_x509_certificates(authorities)
    return RevocationLists(trusted=frozenset(authority.fingerprint(hashes.SHA256()) for authority in trusted))


def revoke_certificates(
    authority: KeyPair, before: bytes | None, serials: Collection[int], reason: RevocationReason, now: dt.datetime
) -> bytes:
    """Return the CA's next CRL (PEM), with the entries of the CRL `before` plus `serials`.

    Raises CertificateError.
    """
    issuer, signer = load_ca_certificate_and_key(authority)
    entries: dict[int, x509.RevokedCertificate] = {}
    number = 0
    if before is not None:
        try:
            previous_crl = x509.load_pem_x509_crl(before)
        except ValueError as error:
            raise CertificateError("the file does not contain a certificate revocation list") from error
        if not _is_crl_signed_by(previous_crl, issuer):
            raise CertificateError("the revocation list was not signed by this CA")
        number = _get_crl_number(previous_crl)
        entries = {entry.serial_number: entry for entry in previous_crl}
    for serial in serials:
        if serial not in entries:
            entry = x509.RevokedCertificateBuilder().serial_number(serial).revocation_date(now)
            if reason is not RevocationReason.UNSPECIFIED:
                entry = entry.add_extension(x509.CRLReason(_FLAGS[reason]), critical=False)
            entries[serial] = entry.build()
    builder = (
        x509.CertificateRevocationListBuilder()
        .issuer_name(issuer.subject)
        .last_update(now)
        .next_update(max(issuer.not_valid_after_utc, now + dt.timedelta(days=1)))
        .add_extension(x509.CRLNumber(number + 1), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
    )
    for revoked in entries.values():
        builder = builder.add_revoked_certificate(revoked)
    return builder.sign(signer, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def parse_revoked_serial_numbers(text: bytes) -> frozenset[int]:
    """Return the serial numbers in a CRL (PEM). Raises CertificateError."""
    try:
        return frozenset(entry.serial_number for entry in x509.load_pem_x509_crl(text))
    except ValueError as error:
        raise CertificateError("the file does not contain a certificate revocation list") from error


def _is_crl_signed_by(crl: x509.CertificateRevocationList, signer: x509.Certificate) -> bool:
    key = signer.public_key()
    return crl.issuer == signer.subject and crl.is_signature_valid(key)  # type: ignore[arg-type]


def _get_crl_number(crl: x509.CertificateRevocationList) -> int:
    numbers = [e.value.crl_number for e in crl.extensions if isinstance(e.value, x509.CRLNumber)]
    return numbers[0] if numbers else 0
