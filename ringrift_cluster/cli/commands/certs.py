"""Commands for the certificate authority of a cluster and the certificates of its nodes."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import click
from msgspec import Struct

from ringrift_cluster.cli.core.command import Group
from ringrift_cluster.cli.core.context import CliContext
from ringrift_cluster.cli.core.exit_codes import EXIT_USAGE, fail
from ringrift_cluster.cli.core.parameters import Argument, Option
from ringrift_cluster.cli.core.shared_options import Json, Output
from ringrift_cluster.cli.render.output import emit
from ringrift_cluster.cli.render.styles import Style, style_text
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.client.defaults import find_saved_cluster
from ringrift_cluster.fleet.certificate_files import (
    AUTHORITY_FILE_STEM,
    ISSUED_DIRECTORY,
    CertificateFile,
    create_ca_files,
    get_browser_certificate_path,
    get_certificate_and_key_paths,
    issue_node_certificate,
    read_certificate_files,
    read_key_pair,
    read_revocation_list,
    read_revoked_serials,
    reject_existing_key_pair,
    report_file_errors,
    utc_now,
    write_browser_ca_certificate,
    write_files,
)
from ringrift_cluster.security.certs import (
    DEFAULT_AUTHORITY_DAYS,
    DEFAULT_AUTHORITY_NAME,
    LOOPBACK_HOSTS,
    CertificateError,
    RevocationReason,
    find_hosts_missing_from_browser_ca,
    read_certificate,
    revoke_certificates,
)
from statemachine.quantities import DAYS

app = Group(help="Manage the cluster's certificate authority (CA).")


def _default_to_saved_ca_directory(context: click.Context, param: click.Parameter, value: Path) -> Path:
    """Use the CA from `fleet create` if --dir is omitted and the default directory does not exist."""
    source = context.get_parameter_source("directory")
    cluster = find_saved_cluster() if source is not None and source.name == "DEFAULT" and not value.exists() else None
    return cluster.certs_dir if cluster else value


_HELP = "Directory of the CA files. Keep ca.key secret: it can issue certificates."
NewDirectory = Annotated[Path, Option("--dir", help=_HELP)]
Directory = Annotated[Path, Option("--dir", callback=_default_to_saved_ca_directory, help=_HELP)]
Days = Annotated[int, Option(help="Validity period in days.", quantity=DAYS, min=1, max=36_500)]


@app.command("init")
def create_certificate_authority(
    directory: NewDirectory = Path("certs"),
    name: Annotated[str, Option(help="Name of the CA.")] = DEFAULT_AUTHORITY_NAME,
    days: Days = DEFAULT_AUTHORITY_DAYS,
    as_json: Json = False,
) -> None:
    """Create a certificate authority. Copy ca.crt to every node and client. Do not distribute ca.key."""
    emit([create_ca_files(directory, name, days)], as_json, _format_certificate_table, wide=True)


@app.command("issue")
def issue_certificate(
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
    if node_id == AUTHORITY_FILE_STEM:
        raise fail(f"the name {AUTHORITY_FILE_STEM} is reserved for the CA; choose another node ID.", EXIT_USAGE)
    reject_existing_key_pair(directory, node_id, f"renew it with: certs renew {node_id}")
    emit(
        [issue_node_certificate(directory, node_id, voter, tuple(host or ()), days)],
        as_json,
        _format_certificate_table,
        wide=True,
    )
    _warn_if_browser_ca_omits_hosts(directory, host or [])


@app.command("renew")
def renew_certificate(
    node_id: Annotated[str, Argument(help="The node ID.")],
    directory: Directory = Path("certs"),
    host: Annotated[list[str] | None, Option("--host", help="A host name or address to add; may be repeated.")] = None,
    days: Days = 365,
    as_json: Json = False,
) -> None:
    """Renew a node's key and certificate. Host names are kept. Copy both files to the node; no restart is needed."""
    path, _ = get_certificate_and_key_paths(directory, node_id)
    with report_file_errors(path):
        old = read_certificate(read_key_pair(directory, node_id).cert, utc_now())
    if old.authority or not old.node_id:
        raise fail(f"{path} is not a node certificate; to replace a CA, create a new one in another --dir.", EXIT_USAGE)
    hosts = tuple(name for name in (*old.hosts, *(host or ())) if name not in LOOPBACK_HOSTS)
    emit(
        [issue_node_certificate(directory, node_id, old.voter, hosts, days)],
        as_json,
        _format_certificate_table,
        wide=True,
    )
    _warn_if_browser_ca_omits_hosts(directory, hosts)


@app.command("browser")
def renew_browser_ca_certificate(directory: Directory = Path("certs"), as_json: Json = False) -> None:
    """Renew the CA certificate for browsers. The new certificate covers the hosts of all nodes.

    It is valid only for the hosts in certificates that are neither expired nor revoked. Import it into your browser
    again afterwards.
    """
    written = write_browser_ca_certificate(directory, read_key_pair(directory, AUTHORITY_FILE_STEM))
    lines = [
        f"{written.file} is valid for {' '.join(written.hosts)}",
        "import it into your browser as a certificate authority, replacing the old one",
    ]
    emit(written, as_json, lambda _: lines)


def _warn_if_browser_ca_omits_hosts(directory: Path, hosts: Sequence[str]) -> None:
    path = get_browser_certificate_path(directory)
    with suppress(OSError, CertificateError):
        if missing := find_hosts_missing_from_browser_ca(path.read_bytes(), hosts):
            click.echo(
                f"ringrift-node: {path} does not cover {' '.join(missing)}, so browsers will refuse this certificate; "
                f"run `ringrift-node cluster certs browser --dir {shlex.quote(str(directory))}` and import the file "
                "again.",
                err=True,
            )


class RevocationResult(Struct, frozen=True):
    """The certificate revocation list that was written."""

    file: str
    #: Hexadecimal serial numbers that this command added.
    added: list[str]
    total: int


@app.command("revoke")
def revoke_certificates_by_node_or_serial(
    which: Annotated[
        str,
        Argument(metavar="NODE|SERIAL", help="A node ID, to revoke all its certificates, or a serial number in hex."),
    ],
    reason: Annotated[RevocationReason, Option(help="X.509 revocation reason.")] = RevocationReason.UNSPECIFIED,
    directory: Directory = Path("certs"),
    as_json: Json = False,
) -> None:
    """Permanently revoke certificates. Afterwards, copy the revocation list, ca.crl, next to every ca.crt."""
    authority = read_key_pair(directory, AUTHORITY_FILE_STEM)
    # Include both the current certificates and those that were replaced.
    paths = [*sorted(directory.glob("*.crt")), *sorted(directory.glob(f"{ISSUED_DIRECTORY}/*.crt"))]
    issued = read_certificate_files(paths, frozenset())
    by_serial = {cert.facts.serial: cert.facts for cert in issued if not cert.facts.authority}
    selected = [serial for serial, info in by_serial.items() if which in (info.node_id, serial)]
    if not selected and (serial := _normalize_serial_number(which)):
        # The certificate was issued elsewhere, or its local copy was lost.
        selected = [serial]
    if not selected:
        raise fail(f"{which} is neither a node with a certificate in {directory} nor a serial number.", EXIT_USAGE)
    path = directory / f"{AUTHORITY_FILE_STEM}.crl"
    old_crl = read_revocation_list(path)
    previously_revoked = read_revoked_serials(directory)
    added = [serial for serial in selected if int(serial, 16) not in previously_revoked]
    with report_file_errors(path):
        new_crl = revoke_certificates(authority, old_crl, [int(serial, 16) for serial in selected], reason, utc_now())
    if added:
        write_files((path, new_crl, 0o644))
    emit(
        RevocationResult(str(path), sorted(added), len(previously_revoked) + len(added)),
        as_json,
        _format_revocation_result,
    )


def _normalize_serial_number(text: str) -> str:
    """Normalize a serial number to lower-case hex. Return an empty string if the text is not a serial number."""
    try:
        number = int(text.replace(":", ""), 16)
    except ValueError:
        return ""
    return f"{number:x}" if len(text) >= 8 and 0 < number < 1 << 160 else ""


def _format_revocation_result(value: RevocationResult) -> Iterable[Printable]:
    if value.added:
        yield f"revoked {', '.join(value.added)}"
        yield f"copy {value.file} next to ca.crt on every node; it takes effect within 2 seconds, without a restart"
    else:
        yield f"already revoked: {value.file} is unchanged (revoked certificates: {value.total})"


@app.command("show")
def show_certificates(
    files: Annotated[list[Path] | None, Argument(help="Certificate files. Default: all in --dir.")] = None,
    directory: Directory = Path("certs"),
    as_json: Json = False,
    output_format: Output = None,
) -> None:
    """Show certificates and their validity.

    By default, shows all certificates in --dir, and any replaced certificates that have been revoked.
    """
    revoked_serials = read_revoked_serials(directory)
    certificates = read_certificate_files(files or sorted(directory.glob("*.crt")), revoked_serials)
    if not files:
        present = {cert.facts.serial for cert in certificates}
        issued = read_certificate_files(sorted(directory.glob(f"{ISSUED_DIRECTORY}/*.crt")), revoked_serials)
        certificates += [cert for cert in issued if cert.revoked and cert.facts.serial not in present]
        if not certificates:
            raise fail(
                f"{directory} contains no certificates; create a CA with `ringrift-node cluster certs init`.",
                EXIT_USAGE,
            )
    CliContext(as_json=as_json, output_format=output_format).emit(certificates, _format_certificate_table)


def _format_certificate_role(cert: CertificateFile) -> str:
    if cert.facts.authority:
        return "authority"
    return "voter" if cert.facts.voter else "node"


def _format_certificate_table(value: list[CertificateFile]) -> Iterable[Printable]:
    yield Table.from_objects(
        value,
        "file node role valid_for hosts +serial=facts.serial",
        {
            "node": lambda cert: cert.facts.node_id or "-",
            "role": _format_certificate_role,
            "hosts": lambda cert: " ".join(cert.facts.hosts),
            "valid_for": lambda cert: style_text("revoked", Style.BAD) if cert.revoked else f"{cert.facts.days_left} d",
        },
    )
