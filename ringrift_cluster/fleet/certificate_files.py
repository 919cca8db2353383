"""The directory of a certificate authority (CA) on the operator's machine.

The functions raise InvalidFleetInputError if a file is invalid or cannot be read or written.
"""

from __future__ import annotations

import datetime as dt
import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from urllib.parse import quote

from msgspec import Struct

from executors.storage import durable_files
from executors.storage.disk_errors import diagnose_error
from ringrift_cluster.client.defaults import find_saved_cluster
from ringrift_cluster.client.destinations import write_via_draft_file
from ringrift_cluster.fleet.errors import InvalidFleetInputError
from ringrift_cluster.security.certs import (
    DEFAULT_AUTHORITY_DAYS,
    DEFAULT_AUTHORITY_NAME,
    LOOPBACK_HOSTS,
    CertificateError,
    CertificateInfo,
    KeyPair,
    create_browser_ca_certificate,
    create_ca_key_pair,
    issue_certificate,
    parse_revoked_serial_numbers,
    read_certificate,
)

#: Base name of the CA's certificate, key and revocation list.
AUTHORITY_FILE_STEM = "ca"
#: Subdirectory that keeps every issued certificate by serial number, so that replaced certificates can be revoked.
ISSUED_DIRECTORY = "issued"
#: The longest validity period that all browsers accept for a certificate signed by an imported CA.
VOTER_DAYS = 825


class CertificateFile(Struct, frozen=True):
    """A certificate file and its parsed contents."""

    file: str
    facts: CertificateInfo
    revoked: bool = False


class BrowserCertificateFile(Struct, frozen=True):
    """The certificate for browsers that was written, and the hosts for which it is valid."""

    file: str
    hosts: list[str]


@contextmanager
def report_file_errors(path: Path, action: str = "read") -> Iterator[None]:
    """Raise InvalidFleetInputError for an error in the block. `action` is a participle, such as `written`."""
    try:
        yield
    except OSError as error:
        problem = diagnose_error(path, error)
        raise InvalidFleetInputError(f"{problem.path} cannot be {action} ({problem}).") from error
    except CertificateError as error:
        raise InvalidFleetInputError(f"{path}: {error}.") from error


def utc_now() -> dt.datetime:
    return dt.datetime.now(dt.UTC)


def get_certificate_and_key_paths(directory: Path, name: str) -> tuple[Path, Path]:
    stem = quote(name, safe="")
    return directory / f"{stem}.crt", directory / f"{stem}.key"


def read_key_pair(directory: Path, name: str) -> KeyPair:
    cert, key = get_certificate_and_key_paths(directory, name)
    with report_file_errors(cert):
        return KeyPair(cert.read_bytes(), key.read_bytes())


def write_files(*files: tuple[Path, bytes, int]) -> None:
    """Write (path, contents, mode) entries, renaming them into place only after all have been written.

    A key is useless without its certificate, so a failed write must not leave half of a pair.
    """
    with report_file_errors(files[0][0], "written"), ExitStack() as drafts:
        # The stack renames the last draft first.
        for path, data, mode in reversed(files):
            path.parent.mkdir(exist_ok=True, mode=0o700)
            draft = drafts.enter_context(write_via_draft_file(path, suffix=f".{os.getpid()}"))
            with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as out:
                out.write(data)
                out.flush()
                durable_files.sync_descriptor(out.fileno())


def reject_existing_key_pair(directory: Path, name: str, advice: str) -> None:
    for path in get_certificate_and_key_paths(directory, name):
        if path.exists():
            raise InvalidFleetInputError(f"{path} already exists; {advice}.")


def create_ca_files(
    directory: Path, name: str = DEFAULT_AUTHORITY_NAME, days: int = DEFAULT_AUTHORITY_DAYS
) -> CertificateFile:
    """Create the CA's key and certificate, which must not exist yet."""
    with report_file_errors(directory, "created"):
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    advice = "to create a CA for another cluster, use a different --dir"
    reject_existing_key_pair(directory, AUTHORITY_FILE_STEM, advice)
    pair = create_ca_key_pair(name, utc_now(), days)
    cert, key = get_certificate_and_key_paths(directory, AUTHORITY_FILE_STEM)
    write_files((key, pair.key, 0o600), (cert, pair.cert, 0o644))
    return CertificateFile(str(cert), read_certificate(pair.cert, utc_now()))


def issue_node_certificate(
    directory: Path, node_id: str, voter: bool, hosts: tuple[str, ...], days: int, authority: KeyPair | None = None
) -> CertificateFile:
    """Write a node's key and certificate, replacing any existing ones. The default CA is the one in `directory`."""
    authority = authority or read_key_pair(directory, AUTHORITY_FILE_STEM)
    try:
        pair = issue_certificate(authority, node_id, voter, hosts, utc_now(), days)
    except CertificateError as error:
        raise InvalidFleetInputError(f"{node_id}: {error}.") from error
    cert, key = get_certificate_and_key_paths(directory, node_id)
    info = read_certificate(pair.cert, utc_now())
    archived_cert = directory / ISSUED_DIRECTORY / f"{info.serial}.crt"
    write_files((archived_cert, pair.cert, 0o644), (key, pair.key, 0o600), (cert, pair.cert, 0o644))
    return CertificateFile(str(cert), info)


def write_browser_ca_certificate(directory: Path, authority: KeyPair) -> BrowserCertificateFile:
    """Write the CA certificate for browsers, for the hosts of all valid certificates in a directory."""
    # A node may still present a certificate that was replaced here.
    paths = [*directory.glob("*.crt"), *directory.glob(f"{ISSUED_DIRECTORY}/*.crt")]
    valid_hosts = set(LOOPBACK_HOSTS)
    for cert in read_certificate_files(paths, read_revoked_serials(directory)):
        if cert.facts.node_id and not cert.revoked and cert.facts.days_left >= 0:
            valid_hosts.update(cert.facts.hosts)
    hosts = sorted(valid_hosts)
    path = get_browser_certificate_path(directory)
    with report_file_errors(directory):
        write_files((path, create_browser_ca_certificate(authority, hosts, utc_now()), 0o644))
    return BrowserCertificateFile(str(path), hosts)


def get_browser_certificate_path(directory: Path) -> Path:
    """Return the path of the certificate for browsers. Inside `directory`, browser.crt could belong to a node."""
    cluster = find_saved_cluster()
    if cluster and cluster.certs_dir.resolve() == directory.resolve():
        return cluster.browser_ca_cert_path
    return directory / "browser.pem"


def read_revocation_list(path: Path) -> bytes | None:
    with report_file_errors(path), suppress(FileNotFoundError):
        return path.read_bytes()
    return None


def read_revoked_serials(directory: Path) -> frozenset[int]:
    """Return the serial numbers in the revocation list of a CA directory."""
    path = directory / f"{AUTHORITY_FILE_STEM}.crl"
    revocation_list = read_revocation_list(path)
    with report_file_errors(path):
        return frozenset() if revocation_list is None else parse_revoked_serial_numbers(revocation_list)


def read_certificate_files(files: Iterable[Path], revoked_serials: frozenset[int]) -> list[CertificateFile]:
    certificates = []
    for path in files:
        with report_file_errors(path):
            info = read_certificate(path.read_bytes(), utc_now())
        certificates.append(CertificateFile(str(path), info, int(info.serial, 16) in revoked_serials))
    return certificates
