"""A small certificate authority: one key for a cluster, one certificate for each node (X.509, ECDSA P-256).

A certificate names its node as a URI, `urn:ringrift:voter:ID` or `urn:ringrift:node:ID`, which voters check, and the
hosts under which others reach it, which HTTP clients check.

Revoked certificates are on a list that the authority signs (RFC 5280), in `ca.crl` beside `ca.crt`. A list is valid
until a newer one of the same authority replaces it, so one that nobody renews locks no node out.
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
#: so that a machine whose clock is a little behind accepts a new certificate
BACKDATED = dt.timedelta(minutes=10)
#: every certificate is valid for requests from the node's own machine
LOCAL = ("localhost", "127.0.0.1", "::1")


class CertificateError(Exception):
    """Why a file is not a certificate or key of this authority, in one sentence."""


@dataclass(frozen=True, slots=True)
class KeyPair:
    """A certificate and its private key, both PEM."""

    cert: bytes
    key: bytes


class CertificateInfo(Struct, frozen=True):
    """What a certificate says. Times are UTC, ISO 8601."""

    subject: str
    issuer: str
    #: empty on an authority
    node_id: str
    voter: bool
    authority: bool
    hosts: tuple[str, ...]
    not_before: str
    not_after: str
    days_left: int
    sha256: str
    #: in hex, as `certs revoke` takes it
    serial: str


def identity(uris: Sequence[str]) -> tuple[str, bool] | None:
    """(node id, whether it is a voter) from the URIs of a certificate; None when they name no node, or two."""
    named = [
        (unquote(uri[len(mark) :]), mark == _VOTER) for uri in uris for mark in (_VOTER, _NODE) if uri.startswith(mark)
    ]
    return named[0] if len(named) == 1 else None


def make_authority(name: str, now: dt.datetime, days: int) -> KeyPair:
    """A new authority, which can sign certificates of nodes but no further authorities."""
    key = ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    return _pair(_authority_builder(subject, key, now, days).sign(key, hashes.SHA256()), key)


def _authority_builder(
    subject: x509.Name, key: ec.EllipticCurvePrivateKey, now: dt.datetime, days: int
) -> x509.CertificateBuilder:
    return (
        _builder(subject, subject, key, now, days)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(_usage(signs_certificates=True), critical=True)
    )


def for_browsers(authority: KeyPair, hosts: Sequence[str], now: dt.datetime) -> bytes:
    """A second certificate of an authority (PEM), by which it can vouch for these hosts alone.

    Whoever imports it trusts the certificates of nodes at these hosts, and none for any other site.
    """
    issuer, signer = authority_of(authority)
    days = (issuer.not_valid_after_utc - now).days
    # A kind of name that is not in the list would be free, so there is always one of each.
    allowed = [_subtree(host) for host in dict.fromkeys((*hosts, *LOCAL))]
    cert = (
        _authority_builder(issuer.subject, signer, now, days)
        .add_extension(x509.NameConstraints(permitted_subtrees=allowed, excluded_subtrees=None), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .sign(signer, hashes.SHA256())
    )
    return cert.public_bytes(serialization.Encoding.PEM)


def hosts_not_permitted(browser_authority: bytes, hosts: Sequence[str]) -> list[str]:
    """Return the hosts that a certificate from `for_browsers` does not list. Raises CertificateError.

    Browsers refuse a certificate under all of its names if one of them is not permitted (RFC 5280, 4.2.1.10).
    """
    for extension in _load(browser_authority).extensions:
        if isinstance(extension.value, x509.NameConstraints):
            return [host for host in hosts if _subtree(host) not in (extension.value.permitted_subtrees or ())]
    return []


def _subtree(host: str) -> x509.GeneralName:
    """A host as the only one of its kind that is allowed, but for those below its name."""
    name = _host(host.removeprefix("*."))
    return x509.IPAddress(ipaddress.ip_network(name.value)) if isinstance(name, x509.IPAddress) else name


def issue(authority: KeyPair, node_id: str, voter: bool, hosts: Sequence[str], now: dt.datetime, days: int) -> KeyPair:
    """A new key and certificate for one node. Raises CertificateError."""
    issuer, signer = authority_of(authority)
    key = ec.generate_private_key(ec.SECP256R1())
    uri = (_VOTER if voter else _NODE) + quote(node_id, safe="")
    names = [x509.UniformResourceIdentifier(uri), *(_host(h) for h in dict.fromkeys((*hosts, *LOCAL)))]
    subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, node_id[:64])])
    cert = (
        _builder(subject, issuer.subject, key, now, days)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_usage(signs_certificates=False), critical=True)
        .add_extension(
            x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]), critical=False
        )
        .add_extension(x509.SubjectAlternativeName(names), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
        .sign(signer, hashes.SHA256())
    )
    return _pair(cert, key)


def authority_of(pair: KeyPair) -> tuple[x509.Certificate, ec.EllipticCurvePrivateKey]:
    """An authority that may sign. Raises CertificateError when it may not, or its files do not fit together."""
    issuer, signer = _load(pair.cert), _load_key(pair.key)
    if not _is_authority(issuer):
        raise CertificateError("ca.crt is no authority's certificate; put the authority's own back")
    if signer.public_key() != issuer.public_key():
        raise CertificateError("the authority's key does not belong to its certificate")
    return issuer, signer


def _is_authority(cert: x509.Certificate) -> bool:
    return any(isinstance(e.value, x509.BasicConstraints) and e.value.ca for e in cert.extensions)


def read_certificate(cert: bytes, now: dt.datetime) -> CertificateInfo:
    """What the first certificate of a PEM text says. Raises CertificateError."""
    found = _load(cert)
    names: list[str] = []
    uris: list[str] = []
    for extension in found.extensions:
        if isinstance(extension.value, x509.SubjectAlternativeName):
            uris = extension.value.get_values_for_type(x509.UniformResourceIdentifier)
            names += extension.value.get_values_for_type(x509.DNSName)
            names += map(str, extension.value.get_values_for_type(x509.IPAddress))
    node = identity(uris)
    return CertificateInfo(
        subject=found.subject.rfc4514_string(),
        issuer=found.issuer.rfc4514_string(),
        node_id=node[0] if node else "",
        voter=node is not None and node[1],
        authority=_is_authority(found),
        hosts=tuple(names),
        not_before=found.not_valid_before_utc.isoformat(),
        not_after=found.not_valid_after_utc.isoformat(),
        days_left=(found.not_valid_after_utc - now).days,
        sha256=found.fingerprint(hashes.SHA256()).hex(),
        serial=f"{found.serial_number:x}",
    )


def why_invalid(cert: bytes, authorities: bytes, now: dt.datetime) -> str:
    """Why nodes that trust `authorities` refuse the first certificate of a PEM text; empty when they accept it.

    It must be signed by an authority or by another certificate in its own file. Raises CertificateError.
    """
    own = _load(cert)
    if now >= own.not_valid_after_utc:
        return f"it ended at {own.not_valid_after_utc.isoformat()}"
    if now < own.not_valid_before_utc:
        return f"it begins at {own.not_valid_before_utc.isoformat()} only; is this machine's clock right?"
    signers = [*x509.load_pem_x509_certificates(authorities), *x509.load_pem_x509_certificates(cert)[1:]]
    if any(_signed_by(own, signer) for signer in signers):
        return ""
    return f"no authority that is trusted here has signed it (it names {own.issuer.rfc4514_string()})"


def _signed_by(cert: x509.Certificate, signer: x509.Certificate) -> bool:
    try:
        cert.verify_directly_issued_by(signer)
    except (ValueError, TypeError, InvalidSignature):
        return False
    return True


def _builder(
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


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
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


def _host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        pass
    try:
        return x509.DNSName(host)
    except ValueError as error:
        raise CertificateError(f"{host!r} is neither a host name nor an IP address") from error


def format_hint(data: bytes) -> str:
    """Why a file with a certificate or key is no PEM file, as the end of a sentence; empty when unknown."""
    if data.startswith(b"\x30\x82"):
        return "; it is in binary form (DER), so convert it to PEM with openssl"
    if b"-----BEGIN" not in data and "-----BEGIN" in text_files.decode(data, "replace"):
        return "; it is saved in UTF-16, so save it as UTF-8"
    if b"\r" in data and b"\n" not in data:
        return "; its line ends are those of old Macs, so save it with others"
    return ""


def _load(cert: bytes) -> x509.Certificate:
    try:
        return x509.load_pem_x509_certificate(cert)
    except ValueError as error:
        raise CertificateError(f"it holds no PEM certificate{format_hint(cert)}") from error


def _load_key(key: bytes) -> ec.EllipticCurvePrivateKey:
    try:
        found = serialization.load_pem_private_key(key, password=None)
    except (ValueError, TypeError) as error:
        raise CertificateError(f"it holds no unencrypted PEM key{format_hint(key)}") from error
    if not isinstance(found, ec.EllipticCurvePrivateKey):
        raise CertificateError("the authority's key is not an elliptic curve key")
    return found


def _pair(cert: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> KeyPair:
    return KeyPair(
        cert.public_bytes(serialization.Encoding.PEM),
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
    )


_BLOCK = re.compile(rb"-----BEGIN X509 CRL-----.+?-----END X509 CRL-----", re.DOTALL)


class RevocationReason(StrEnum):
    """The reasons of X.509 for revoking a certificate."""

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
class Revocations:
    """The revocation lists of one file. `numbers` has the number of each list, by its authority's fingerprint."""

    #: issuer (RFC 4514) and serial number (hex)
    certificates: frozenset[tuple[str, str]] = frozenset()
    numbers: Mapping[bytes, int] = field(default_factory=dict)
    #: the authorities by which the file was read
    trusted: frozenset[bytes] = frozenset()
    #: there is a file, but no trusted authority has signed a list in it
    foreign: bool = False

    def names(self, certificate: bytes) -> bool:
        """Whether a certificate (DER) is revoked."""
        if not self.certificates:
            return False
        shown = x509.load_der_x509_certificate(certificate)
        return (shown.issuer.rfc4514_string(), f"{shown.serial_number:x}") in self.certificates

    def has(self, said: CertificateInfo) -> bool:
        """Whether this certificate is revoked."""
        return (said.issuer, said.serial) in self.certificates

    def falls_behind(self, before: Revocations) -> bool:
        """Whether an authority that is still trusted has an older list here than in `before`, or none."""
        return any(key in self.trusted and self.numbers.get(key, -1) < number for key, number in before.numbers.items())


def read_revocations(text: bytes, authorities: bytes) -> Revocations:
    """The lists of a PEM text that the given authorities (PEM) have signed; others are ignored.

    Raises CertificateError when there is no list, or one cannot be read.
    """
    trusted = x509.load_pem_x509_certificates(authorities)
    certificates: set[tuple[str, str]] = set()
    numbers: dict[bytes, int] = {}
    blocks = _BLOCK.findall(text)
    if not blocks:
        raise CertificateError("it holds no list of revoked certificates")
    for block in blocks:
        try:
            found = x509.load_pem_x509_crl(block)
            signer = next((one for one in trusted if _list_signed_by(found, one)), None)
            if signer is None:
                continue
            certificates.update((found.issuer.rfc4514_string(), f"{entry.serial_number:x}") for entry in found)
            key = signer.fingerprint(hashes.SHA256())
            numbers[key] = max(numbers.get(key, 0), _number(found))
        except ValueError as error:
            raise CertificateError(f"it holds a damaged list of revoked certificates ({error})") from error
    known = frozenset(one.fingerprint(hashes.SHA256()) for one in trusted)
    return Revocations(frozenset(certificates), numbers, known, foreign=not numbers)


def no_revocations(authorities: bytes) -> Revocations:
    """For a node without a revocation list."""
    trusted = x509.load_pem_x509_certificates(authorities)
    return Revocations(trusted=frozenset(one.fingerprint(hashes.SHA256()) for one in trusted))


def revoke(
    authority: KeyPair, before: bytes | None, serials: Collection[int], reason: RevocationReason, now: dt.datetime
) -> bytes:
    """The authority's next list (PEM): the entries of `before` (PEM) and `serials`. Raises CertificateError."""
    issuer, signer = authority_of(authority)
    entries: dict[int, x509.RevokedCertificate] = {}
    number = 0
    if before is not None:
        try:
            old = x509.load_pem_x509_crl(before)
        except ValueError as error:
            raise CertificateError("it holds no list of revoked certificates") from error
        if not _list_signed_by(old, issuer):
            raise CertificateError("it holds a list that this authority has not signed")
        number = _number(old)
        entries = {entry.serial_number: entry for entry in old}
    for serial in serials:
        if serial not in entries:
            entry = x509.RevokedCertificateBuilder().serial_number(serial).revocation_date(now)
            if reason is not RevocationReason.UNSPECIFIED:
                entry = entry.add_extension(x509.CRLReason(_FLAGS[reason]), critical=False)
            entries[serial] = entry.build()
    made = (
        x509.CertificateRevocationListBuilder()
        .issuer_name(issuer.subject)
        .last_update(now)
        .next_update(max(issuer.not_valid_after_utc, now + dt.timedelta(days=1)))
        .add_extension(x509.CRLNumber(number + 1), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
    )
    for one in entries.values():
        made = made.add_revoked_certificate(one)
    return made.sign(signer, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def serials(text: bytes) -> frozenset[int]:
    """The serial numbers on a list (PEM). Raises CertificateError."""
    try:
        return frozenset(entry.serial_number for entry in x509.load_pem_x509_crl(text))
    except ValueError as error:
        raise CertificateError("it holds no list of revoked certificates") from error


def _list_signed_by(found: x509.CertificateRevocationList, signer: x509.Certificate) -> bool:
    key = signer.public_key()
    return found.issuer == signer.subject and found.is_signature_valid(key)  # type: ignore[arg-type]


def _number(found: x509.CertificateRevocationList) -> int:
    numbers = [e.value.crl_number for e in found.extensions if isinstance(e.value, x509.CRLNumber)]
    return numbers[0] if numbers else 0
