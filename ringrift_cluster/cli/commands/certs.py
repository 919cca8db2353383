"""Commands for the certificate authority of a cluster and the certificates of its nodes."""

from __future__ import annotations

import datetime as dt
import os
import shlex
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Annotated
from urllib.parse import quote

import click
from msgspec import Struct

from executors.storage.disk_errors import trouble_with
from ringrift_cluster.cli.core.command import Argument, Group, Option
from ringrift_cluster.cli.core.context import EXIT_USAGE, Json, fail
from ringrift_cluster.cli.render.output import emit
from ringrift_cluster.cli.render.table import Printable, Table
from ringrift_cluster.client.defaults import own_cluster
from ringrift_cluster.security.certs import (
    LOCAL,
    CertificateError,
    CertificateInfo,
    KeyPair,
    RevocationReason,
    for_browsers,
    hosts_not_permitted,
    issue,
    make_authority,
    read_certificate,
    revoke,
    serials,
)

app = Group(help="The cluster's own certificate authority.")

#: the name of the authority's own files
AUTHORITY = "ca"
#: copies of issued certificates by serial number, so that replaced ones can be revoked
ISSUED = "issued"


def _prefer_own_cluster(context: click.Context, param: click.Parameter, value: Path) -> Path:
    """Without --dir, and where no authority was made here: that of the cluster which `fleet create` made."""
    source = context.get_parameter_source("directory")
    own = own_cluster() if source is not None and source.name == "DEFAULT" and not value.exists() else None
    return own.certs if own else value


_HELP = "Where the authority's files are. Keep ca.key secret: it can issue certificates."
NewDirectory = Annotated[Path, Option("--dir", help=_HELP)]
Directory = Annotated[Path, Option("--dir", callback=_prefer_own_cluster, help=_HELP)]
Days = Annotated[int, Option(help="How long it is good for.", min=1, max=36_500)]


def _now() -> dt.datetime:
    return dt.datetime.now(dt.UTC)


def files_of(directory: Path, name: str) -> tuple[Path, Path]:
    plain = name if name == AUTHORITY else quote(name, safe="")
    return directory / f"{plain}.crt", directory / f"{plain}.key"


def read_pair(directory: Path, name: str) -> KeyPair:
    cert, key = files_of(directory, name)
    try:
        return KeyPair(cert.read_bytes(), key.read_bytes())
    except OSError as error:
        trouble = trouble_with(cert, error)
        raise fail(f"{trouble.path} cannot be read ({trouble}).", EXIT_USAGE) from error


def write_files(*files: tuple[Path, bytes, int]) -> None:
    """Write files with their modes; all appear complete, or none does: half of a pair is of no use."""
    drafts = [path.with_name(f".{path.name}.{os.getpid()}") for path, _, _ in files]
    try:
        for draft, (path, data, mode) in zip(drafts, files, strict=True):
            path.parent.mkdir(exist_ok=True, mode=0o700)
            with os.fdopen(os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as out:
                out.write(data)
        for draft, (path, _, _) in zip(drafts, files, strict=True):
            draft.rename(path)
    except OSError as error:
        trouble = trouble_with(files[0][0], error)
        raise fail(f"{trouble.path} cannot be written ({trouble}).", EXIT_USAGE) from error
    finally:
        for draft in drafts:
            with suppress(OSError):
                draft.unlink()


def _refuse_existing(directory: Path, name: str, instead: str) -> None:
    for path in files_of(directory, name):
        if path.exists():
            raise fail(f"{path} exists; {instead}.", EXIT_USAGE)


class Shown(Struct, frozen=True):
    """A certificate's file and what it says."""

    file: str
    facts: CertificateInfo
    revoked: bool = False


@app.command("init")
def init(
    directory: NewDirectory = Path("certs"),
    name: Annotated[str, Option(help="What the authority is called.")] = "ringrift cluster authority",
    days: Days = 3650,
    as_json: Json = False,
) -> None:
    """Create a certificate authority. Copy ca.crt to every node and client, and ca.key to none."""
    emit([make_authority_files(directory, name, days)], as_json, _certificate_lines)


def make_authority_files(directory: Path, name: str, days: int) -> Shown:
    """Exits with a sentence when there is one already."""
    try:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    except OSError as error:
        raise fail(f"{directory} cannot be made ({trouble_with(directory, error)}).", EXIT_USAGE) from error
    _refuse_existing(directory, AUTHORITY, "an authority is made once; give another --dir for another cluster")
    made = make_authority(name, _now(), days)
    cert, key = files_of(directory, AUTHORITY)
    write_files((key, made.key, 0o600), (cert, made.cert, 0o644))
    return Shown(str(cert), read_certificate(made.cert, _now()))


@app.command("issue")
def issue_one(
    node_id: Annotated[str, Argument(help="The node's id.")],
    host: Annotated[
        list[str] | None, Option("--host", help="A host name or address under which others reach it; several times.")
    ] = None,
    voter: Annotated[bool, Option("--voter", help="It votes: the other voters take it for one.")] = False,
    directory: Directory = Path("certs"),
    days: Days = 365,
    as_json: Json = False,
) -> None:
    """Give a node a key and a certificate: ID.key and ID.crt."""
    if node_id == AUTHORITY:
        raise fail(f"{AUTHORITY} is the authority itself; give the node another id.", EXIT_USAGE)
    _refuse_existing(directory, node_id, f"renew it with: certs renew {node_id}")
    emit([issue_files(directory, node_id, voter, tuple(host or ()), days)], as_json, _certificate_lines)
    _warn_if_browsers_refuse(directory, host or [])


def issue_files(directory: Path, node_id: str, voter: bool, hosts: tuple[str, ...], days: int) -> Shown:
    """Write a node's key and certificate, in place of those that it has."""
    try:
        made = issue(read_pair(directory, AUTHORITY), node_id, voter, hosts, _now(), days)
    except CertificateError as error:
        raise fail(f"{node_id}: {error}.", EXIT_USAGE) from error
    cert, key = files_of(directory, node_id)
    said = read_certificate(made.cert, _now())
    write_files(
        (directory / ISSUED / f"{said.serial}.crt", made.cert, 0o644), (key, made.key, 0o600), (cert, made.cert, 0o644)
    )
    return Shown(str(cert), said)


@app.command("renew")
def renew(
    node_id: Annotated[str, Argument(help="The node's id.")],
    directory: Directory = Path("certs"),
    host: Annotated[list[str] | None, Option("--host", help="A host name or address to add; may be repeated.")] = None,
    days: Days = 365,
    as_json: Json = False,
) -> None:
    """A new key and certificate with the names of the old one. Copy both to the node; it need not be restarted."""
    try:
        old = read_certificate(read_pair(directory, node_id).cert, _now())
    except CertificateError as error:
        raise fail(f"{files_of(directory, node_id)[0]}: {error}.", EXIT_USAGE) from error
    if old.authority or not old.node_id:
        raise fail(
            f"{files_of(directory, node_id)[0]} is no node's certificate; an authority is replaced by a new one in"
            " another --dir.",
            EXIT_USAGE,
        )
    hosts = tuple(name for name in (*old.hosts, *(host or ())) if name not in LOCAL)
    emit([issue_files(directory, node_id, old.voter, hosts, days)], as_json, _certificate_lines)
    _warn_if_browsers_refuse(directory, hosts)


class BrowserAuthority(Struct, frozen=True):
    """The certificate for browsers that was written, and the hosts for which it is valid."""

    file: str
    hosts: list[str]


@app.command("browser")
def browser(directory: Directory = Path("certs"), as_json: Json = False) -> None:
    """Renew the authority certificate for browsers. The new one covers the hosts of all nodes.

    It is valid only for the hosts in certificates that are neither expired nor revoked. Import it again afterwards.
    """
    authority, revoked = read_pair(directory, AUTHORITY), _revoked_serials(directory)
    # A node may still present a certificate that was replaced here.
    issued = _read_all([*directory.glob("*.crt"), *directory.glob(f"{ISSUED}/*.crt")], revoked)
    valid = [cert.facts for cert in issued if cert.facts.node_id and not cert.revoked and cert.facts.days_left >= 0]
    hosts = sorted({host for facts in valid for host in facts.hosts}.union(LOCAL))
    path = _browser_file(directory)
    try:
        write_files((path, for_browsers(authority, hosts, _now()), 0o644))
    except CertificateError as error:
        raise fail(f"{directory}: {error}.", EXIT_USAGE) from error
    lines = [
        f"{path} is valid for {' '.join(hosts)}",
        "import it into the browser as an authority, in place of the old",
    ]
    emit(BrowserAuthority(str(path), hosts), as_json, lambda _: lines)


def _browser_file(directory: Path) -> Path:
    """Return the path of the certificate for browsers. Inside `directory`, browser.crt could belong to a node."""
    own = own_cluster()
    return own.browser_ca if own and own.certs.resolve() == directory.resolve() else directory / "browser.pem"


def _warn_if_browsers_refuse(directory: Path, hosts: Sequence[str]) -> None:
    path = _browser_file(directory)
    with suppress(OSError, CertificateError):
        if missing := hosts_not_permitted(path.read_bytes(), hosts):
            click.echo(
                f"ringrift-node: {path} does not cover {' '.join(missing)}, so browsers will refuse this certificate; "
                f"run `ringrift-node certs browser --dir {shlex.quote(str(directory))}` and import the file again.",
                err=True,
            )


class WrittenList(Struct, frozen=True):
    """The list that was written, and what is on it."""

    file: str
    #: those that this call has added, in hex
    added: list[str]
    total: int


@app.command("revoke")
def revoke_one(
    which: Annotated[
        str, Argument(metavar="NODE|SERIAL", help="A node's id: all it was given so far. Or one serial number, in hex.")
    ],
    reason: Annotated[RevocationReason, Option(help="Why, in the words of X.509.")] = RevocationReason.UNSPECIFIED,
    directory: Directory = Path("certs"),
    as_json: Json = False,
) -> None:
    """Revoke certificates for good. Copy the list, ca.crl, beside every ca.crt."""
    authority = read_pair(directory, AUTHORITY)
    # What was given out: the latest of each name, and those before it.
    given_out = _read_all([*sorted(directory.glob("*.crt")), *sorted(directory.glob(f"{ISSUED}/*.crt"))], frozenset())
    found = {one.facts.serial: one.facts for one in given_out if not one.facts.authority}
    chosen = [serial for serial, said in found.items() if which in (said.node_id, serial)]
    if not chosen and (serial := _serial(which)):
        # One that was made elsewhere, or whose copy is lost.
        chosen = [serial]
    if not chosen:
        raise fail(f"{directory} knows no certificate of {which}, and it is no serial number either.", EXIT_USAGE)
    path = directory / f"{AUTHORITY}.crl"
    before = _list_of(path)
    try:
        made = revoke(authority, before, [int(serial, 16) for serial in chosen], reason, _now())
        on_it = serials(made)
        added = [s for s in chosen if before is None or int(s, 16) not in serials(before)]
    except CertificateError as error:
        raise fail(f"{path}: {error}.", EXIT_USAGE) from error
    if added:
        write_files((path, made, 0o644))
    emit(WrittenList(str(path), sorted(added), len(on_it)), as_json, _revocation_lines)


def _serial(text: str) -> str:
    """A serial number as it is written here; empty when it is none."""
    try:
        number = int(text.replace(":", ""), 16)
    except ValueError:
        return ""
    return f"{number:x}" if len(text) >= 8 and 0 < number < 1 << 160 else ""


def _list_of(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise fail(f"{path} cannot be read ({trouble_with(path, error)}).", EXIT_USAGE) from error


def _revocation_lines(value: WrittenList) -> Iterable[Printable]:
    if value.added:
        yield f"revoked {', '.join(value.added)}"
        yield f"copy {value.file} beside ca.crt on every node; it counts within two seconds, without a restart"
    else:
        yield f"nothing new: {value.file} says so already ({value.total} on it)"


@app.command("show")
def show(
    files: Annotated[list[Path] | None, Argument(help="Certificates; all of --dir when left out.")] = None,
    directory: Directory = Path("certs"),
    as_json: Json = False,
) -> None:
    """Show certificates and their validity.

    Without files: all of --dir, and replaced ones that are revoked.
    """
    over = _revoked_serials(directory)
    shown = _read_all(files or sorted(directory.glob("*.crt")), over)
    if not files:
        present = {one.facts.serial for one in shown}
        given_out = _read_all(sorted(directory.glob(f"{ISSUED}/*.crt")), over)
        shown += [one for one in given_out if one.revoked and one.facts.serial not in present]
        if not shown:
            raise fail(f"{directory} holds no certificates; `ringrift-node certs init` makes an authority.", EXIT_USAGE)
    emit(shown, as_json, _certificate_lines)


def _revoked_serials(directory: Path) -> frozenset[int]:
    listed = _list_of(directory / f"{AUTHORITY}.crl")
    try:
        return serials(listed) if listed is not None else frozenset()
    except CertificateError as error:
        raise fail(f"{directory / AUTHORITY}.crl: {error}.", EXIT_USAGE) from error


def _read_all(files: Iterable[Path], over: frozenset[int]) -> list[Shown]:
    found = []
    for path in files:
        try:
            said = read_certificate(path.read_bytes(), _now())
        except OSError as error:
            raise fail(f"{path} cannot be read ({trouble_with(path, error)}).", EXIT_USAGE) from error
        except CertificateError as error:
            raise fail(f"{path}: {error}.", EXIT_USAGE) from error
        found.append(Shown(str(path), said, int(said.serial, 16) in over))
    return found


def _certificate_lines(value: list[Shown]) -> Iterable[Printable]:
    yield Table.of(
        value,
        "file node role good_for hosts serial=facts.serial",
        {
            "node": lambda one: one.facts.node_id or "-",
            "role": lambda one: "authority" if one.facts.authority else "voter" if one.facts.voter else "node",
            "hosts": lambda one: " ".join(one.facts.hosts),
            "good_for": lambda one: "revoked" if one.revoked else f"{one.facts.days_left} d",
        },
    )
