"""Commands for the certificate authority of a cluster and the certificates of its nodes."""

from __future__ import annotations

import datetime as dt
import os
import shlex
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Annotated
from urllib.parse import quote

import click
from msgspec import Struct

from executors.storage.disk_errors import diagnose_error
from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import EXIT_USAGE, Json, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.render.output import emit
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.client.defaults import own_cluster
from ringrift_cluster.client.destinations import draft_for
from ringrift_cluster.security.certs import (
    LOOPBACK_HOSTS,
    CertificateError,
    CertificateInfo,
    KeyPair,
    RevocationReason,
    hosts_not_permitted,
    issue,
    make_authority,
    make_browser_authority,
    read_certificate,
    revoke_certificates,
    revoked_serial_numbers,
)

app = Group(help="Manage the cluster's certificate authority (CA).")

#: Base name of the CA's certificate, key and revocation list.
AUTHORITY = "ca"
#: Subdirectory that keeps every issued certificate by serial number, so that replaced certificates can be revoked.
ISSUED = "issued"


def _prefer_own_cluster(context: click.Context, param: click.Parameter, value: Path) -> Path:
    """Use the CA from `fleet create` if --dir is omitted and the default directory does not exist."""
    source = context.get_parameter_source("directory")
    cluster = own_cluster() if source is not None and source.name == "DEFAULT" and not value.exists() else None
    return cluster.certs if cluster else value


_HELP = "Directory of the CA files. Keep ca.key secret: it can issue certificates."
NewDirectory = Annotated[Path, Option("--dir", help=_HELP)]
Directory = Annotated[Path, Option("--dir", callback=_prefer_own_cluster, help=_HELP)]
Days = Annotated[int, Option(help="Validity period in days.", min=1, max=36_500)]


def _now() -> dt.datetime:
    return dt.datetime.now(dt.UTC)


def certificate_and_key_paths(directory: Path, name: str) -> tuple[Path, Path]:
    plain = name if name == AUTHORITY else quote(name, safe="")
    return directory / f"{plain}.crt", directory / f"{plain}.key"


def read_key_pair(directory: Path, name: str) -> KeyPair:
    cert, key = certificate_and_key_paths(directory, name)
    try:
        return KeyPair(cert.read_bytes(), key.read_bytes())
    except OSError as error:
        problem = diagnose_error(cert, error)
        raise fail(f"{problem.path} cannot be read ({problem}).", EXIT_USAGE) from error


def write_files(*files: tuple[Path, bytes, int]) -> None:
    """Write (path, contents, mode) entries, renaming them into place only after all have been written.

    A key is useless without its certificate, so a failed write must not leave half of a pair.
    """
    try:
        with ExitStack() as deliveries:
            # The stack delivers the last draft first.
            for path, data, mode in reversed(files):
                path.parent.mkdir(exist_ok=True, mode=0o700)
                draft = deliveries.enter_context(draft_for(path, suffix=f".{os.getpid()}"))
                with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as out:
                    out.write(data)
    except OSError as error:
        problem = diagnose_error(files[0][0], error)
        raise fail(f"{problem.path} cannot be written ({problem}).", EXIT_USAGE) from error


def _fail_if_files_exist(directory: Path, name: str, advice: str) -> None:
    for path in certificate_and_key_paths(directory, name):
        if path.exists():
            raise fail(f"{path} already exists; {advice}.", EXIT_USAGE)


class CertificateFile(Struct, frozen=True):
    """A certificate file and its parsed contents."""

    file: str
    facts: CertificateInfo
    revoked: bool = False


@app.command("init")
def init(
    directory: NewDirectory = Path("certs"),
    name: Annotated[str, Option(help="Name of the CA.")] = "ringrift cluster authority",
    days: Days = 3650,
    as_json: Json = False,
) -> None:
    """Create a certificate authority. Copy ca.crt to every node and client. Do not distribute ca.key."""
    emit([make_authority_files(directory, name, days)], as_json, _format_certificate_table)


def make_authority_files(directory: Path, name: str, days: int) -> CertificateFile:
    """Create the CA's key and certificate. Exit with an error if they already exist."""
    try:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    except OSError as error:
        raise fail(f"{directory} cannot be created ({diagnose_error(directory, error)}).", EXIT_USAGE) from error
    _fail_if_files_exist(directory, AUTHORITY, "to create a CA for another cluster, use a different --dir")
    pair = make_authority(name, _now(), days)
    cert, key = certificate_and_key_paths(directory, AUTHORITY)
    write_files((key, pair.key, 0o600), (cert, pair.cert, 0o644))
    return CertificateFile(str(cert), read_certificate(pair.cert, _now()))


@app.command("issue")
def issue_one(
    node_id: Annotated[str, Argument(help="The node ID.")],
    host: Annotated[
        list[str] | None, Option("--host", help="Host name or address at which the node is reached. May be repeated.")
    ] = None,
    voter: Annotated[bool, Option("--voter", help="Issue a certificate that identifies the node as a voter.")] = False,
    directory: Directory = Path("certs"),
    days: Days = 365,
    as_json: Json = False,
) -> None:
    """Issue a key and certificate for a node. The files are named ID.key and ID.crt."""
    if node_id == AUTHORITY:
        raise fail(f"the name {AUTHORITY} is reserved for the CA; choose another node ID.", EXIT_USAGE)
    _fail_if_files_exist(directory, node_id, f"renew it with: certs renew {node_id}")
    emit(
        [issue_node_certificate(directory, node_id, voter, tuple(host or ()), days)], as_json, _format_certificate_table
    )
    _warn_if_browsers_refuse(directory, host or [])


def issue_node_certificate(
    directory: Path, node_id: str, voter: bool, hosts: tuple[str, ...], days: int, authority: KeyPair | None = None
) -> CertificateFile:
    """Write a node's key and certificate, replacing any existing ones. The default CA is the one in `directory`."""
    try:
        pair = issue(authority or read_key_pair(directory, AUTHORITY), node_id, voter, hosts, _now(), days)
    except CertificateError as error:
        raise fail(f"{node_id}: {error}.", EXIT_USAGE) from error
    cert, key = certificate_and_key_paths(directory, node_id)
    info = read_certificate(pair.cert, _now())
    write_files(
        (directory / ISSUED / f"{info.serial}.crt", pair.cert, 0o644), (key, pair.key, 0o600), (cert, pair.cert, 0o644)
    )
    return CertificateFile(str(cert), info)


@app.command("renew")
def renew(
    node_id: Annotated[str, Argument(help="The node ID.")],
    directory: Directory = Path("certs"),
    host: Annotated[list[str] | None, Option("--host", help="A host name or address to add; may be repeated.")] = None,
    days: Days = 365,
    as_json: Json = False,
) -> None:
    """Renew a node's key and certificate. Host names are kept. Copy both files to the node; no restart is needed."""
    try:
        old = read_certificate(read_key_pair(directory, node_id).cert, _now())
    except CertificateError as error:
        raise fail(f"{certificate_and_key_paths(directory, node_id)[0]}: {error}.", EXIT_USAGE) from error
    if old.authority or not old.node_id:
        raise fail(
            f"{certificate_and_key_paths(directory, node_id)[0]} is not a node certificate; to replace a CA, "
            "create a new one in"
            " another --dir.",
            EXIT_USAGE,
        )
    hosts = tuple(name for name in (*old.hosts, *(host or ())) if name not in LOOPBACK_HOSTS)
    emit([issue_node_certificate(directory, node_id, old.voter, hosts, days)], as_json, _format_certificate_table)
    _warn_if_browsers_refuse(directory, hosts)


class BrowserAuthority(Struct, frozen=True):
    """The certificate for browsers that was written, and the hosts for which it is valid."""

    file: str
    hosts: list[str]


@app.command("browser")
def browser(directory: Directory = Path("certs"), as_json: Json = False) -> None:
    """Renew the CA certificate for browsers. The new certificate covers the hosts of all nodes.

    It is valid only for the hosts in certificates that are neither expired nor revoked. Import it into your browser
    again afterwards.
    """
    written = write_browser_certificate(directory, read_key_pair(directory, AUTHORITY))
    lines = [
        f"{written.file} is valid for {' '.join(written.hosts)}",
        "import it into your browser as a certificate authority, replacing the old one",
    ]
    emit(written, as_json, lambda _: lines)


def write_browser_certificate(directory: Path, authority: KeyPair) -> BrowserAuthority:
    """Write the CA certificate for browsers, for the hosts of all valid certificates in a directory."""
    # A node may still present a certificate that was replaced here.
    paths = [*directory.glob("*.crt"), *directory.glob(f"{ISSUED}/*.crt")]
    issued = _read_certificate_files(paths, revoked_serials_in(directory))
    valid = [cert.facts for cert in issued if cert.facts.node_id and not cert.revoked and cert.facts.days_left >= 0]
    hosts = sorted({host for facts in valid for host in facts.hosts}.union(LOOPBACK_HOSTS))
    path = _browser_certificate_path(directory)
    try:
        write_files((path, make_browser_authority(authority, hosts, _now()), 0o644))
    except CertificateError as error:
        raise fail(f"{directory}: {error}.", EXIT_USAGE) from error
    return BrowserAuthority(str(path), hosts)


def _browser_certificate_path(directory: Path) -> Path:
    """Return the path of the certificate for browsers. Inside `directory`, browser.crt could belong to a node."""
    cluster = own_cluster()
    return (
        cluster.browser_ca if cluster and cluster.certs.resolve() == directory.resolve() else directory / "browser.pem"
    )


def _warn_if_browsers_refuse(directory: Path, hosts: Sequence[str]) -> None:
    path = _browser_certificate_path(directory)
    with suppress(OSError, CertificateError):
        if missing := hosts_not_permitted(path.read_bytes(), hosts):
            click.echo(
                f"ringrift-node: {path} does not cover {' '.join(missing)}, so browsers will refuse this certificate; "
                f"run `ringrift-node certs browser --dir {shlex.quote(str(directory))}` and import the file again.",
                err=True,
            )


class RevocationResult(Struct, frozen=True):
    """The certificate revocation list that was written."""

    file: str
    #: Hexadecimal serial numbers that this command added.
    added: list[str]
    total: int


@app.command("revoke")
def revoke_one(
    which: Annotated[
        str,
        Argument(metavar="NODE|SERIAL", help="A node ID, to revoke all its certificates, or a serial number in hex."),
    ],
    reason: Annotated[RevocationReason, Option(help="X.509 revocation reason.")] = RevocationReason.UNSPECIFIED,
    directory: Directory = Path("certs"),
    as_json: Json = False,
) -> None:
    """Permanently revoke certificates. Afterwards, copy the revocation list, ca.crl, next to every ca.crt."""
    authority = read_key_pair(directory, AUTHORITY)
    # Include both the current certificates and those that were replaced.
    issued = _read_certificate_files(
        [*sorted(directory.glob("*.crt")), *sorted(directory.glob(f"{ISSUED}/*.crt"))], frozenset()
    )
    by_serial = {cert.facts.serial: cert.facts for cert in issued if not cert.facts.authority}
    selected = [serial for serial, info in by_serial.items() if which in (info.node_id, serial)]
    if not selected and (serial := _normalize_serial_number(which)):
        # The certificate was issued elsewhere, or its local copy was lost.
        selected = [serial]
    if not selected:
        raise fail(f"{which} is neither a node with a certificate in {directory} nor a serial number.", EXIT_USAGE)
    path = directory / f"{AUTHORITY}.crl"
    old_crl = _read_crl(path)
    try:
        new_crl = revoke_certificates(authority, old_crl, [int(serial, 16) for serial in selected], reason, _now())
        revoked_serials = revoked_serial_numbers(new_crl)
        added = [s for s in selected if old_crl is None or int(s, 16) not in revoked_serial_numbers(old_crl)]
    except CertificateError as error:
        raise fail(f"{path}: {error}.", EXIT_USAGE) from error
    if added:
        write_files((path, new_crl, 0o644))
    emit(RevocationResult(str(path), sorted(added), len(revoked_serials)), as_json, _format_revocation_result)


def _normalize_serial_number(text: str) -> str:
    """Normalize a serial number to lower-case hex. Return an empty string if the text is not a serial number."""
    try:
        number = int(text.replace(":", ""), 16)
    except ValueError:
        return ""
    return f"{number:x}" if len(text) >= 8 and 0 < number < 1 << 160 else ""


def _read_crl(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise fail(f"{path} cannot be read ({diagnose_error(path, error)}).", EXIT_USAGE) from error


def _format_revocation_result(value: RevocationResult) -> Iterable[Printable]:
    if value.added:
        yield f"revoked {', '.join(value.added)}"
        yield f"copy {value.file} next to ca.crt on every node; it takes effect within 2 seconds, without a restart"
    else:
        yield f"already revoked: {value.file} is unchanged (revoked certificates: {value.total})"


@app.command("show")
def show(
    files: Annotated[list[Path] | None, Argument(help="Certificate files. Default: all in --dir.")] = None,
    directory: Directory = Path("certs"),
    as_json: Json = False,
) -> None:
    """Show certificates and their validity.

    By default, shows all certificates in --dir, and any replaced certificates that have been revoked.
    """
    revoked_serials = revoked_serials_in(directory)
    certificates = _read_certificate_files(files or sorted(directory.glob("*.crt")), revoked_serials)
    if not files:
        present = {cert.facts.serial for cert in certificates}
        issued = _read_certificate_files(sorted(directory.glob(f"{ISSUED}/*.crt")), revoked_serials)
        certificates += [cert for cert in issued if cert.revoked and cert.facts.serial not in present]
        if not certificates:
            raise fail(
                f"{directory} contains no certificates; create a CA with `ringrift-node certs init`.", EXIT_USAGE
            )
    emit(certificates, as_json, _format_certificate_table)


def revoked_serials_in(directory: Path) -> frozenset[int]:
    """Return the serial numbers in the revocation list of a CA directory."""
    crl = _read_crl(directory / f"{AUTHORITY}.crl")
    try:
        return revoked_serial_numbers(crl) if crl is not None else frozenset()
    except CertificateError as error:
        raise fail(f"{directory / AUTHORITY}.crl: {error}.", EXIT_USAGE) from error


def _read_certificate_files(files: Iterable[Path], revoked_serials: frozenset[int]) -> list[CertificateFile]:
    certificates = []
    for path in files:
        try:
            info = read_certificate(path.read_bytes(), _now())
        except OSError as error:
            raise fail(f"{path} cannot be read ({diagnose_error(path, error)}).", EXIT_USAGE) from error
        except CertificateError as error:
            raise fail(f"{path}: {error}.", EXIT_USAGE) from error
        certificates.append(CertificateFile(str(path), info, int(info.serial, 16) in revoked_serials))
    return certificates


def _format_certificate_table(value: list[CertificateFile]) -> Iterable[Printable]:
    yield Table.of(
        value,
        "file node role valid_for hosts serial=facts.serial",
        {
            "node": lambda cert: cert.facts.node_id or "-",
            "role": lambda cert: "authority" if cert.facts.authority else "voter" if cert.facts.voter else "node",
            "hosts": lambda cert: " ".join(cert.facts.hosts),
            "valid_for": lambda cert: "revoked" if cert.revoked else f"{cert.facts.days_left} d",
        },
    )
