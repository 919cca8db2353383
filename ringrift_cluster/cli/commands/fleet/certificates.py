"""The `fleet renew-certs` command, which renews the certificates of the nodes and the one that browsers import."""

from __future__ import annotations

import datetime as dt
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from click.exceptions import Exit

from ringrift_cluster.cli.commands.certs import (
    certificate_and_key_paths,
    issue_node_certificate,
    read_key_pair,
    revoked_serials_in,
    write_browser_certificate,
)
from ringrift_cluster.cli.commands.fleet.install import print_result
from ringrift_cluster.cli.commands.fleet.machines import (
    Machines,
    managed_machines,
    named_machines,
    read_authority,
    require_own_cluster,
)
from ringrift_cluster.cli.commands.fleet.saved_inventory import latest_inventory
from ringrift_cluster.cli.core.context import EXIT_REFUSED, EXIT_USAGE, CliContext, fail, file_error
from ringrift_cluster.client.defaults import OwnCluster
from ringrift_cluster.fleet.on_machine import REVOCATION_LIST
from ringrift_cluster.fleet.ssh import MachineFailed, Shell
from ringrift_cluster.security.certs import (
    LOOPBACK_HOSTS,
    CertificateError,
    CertificateInfo,
    KeyPair,
    hosts_not_permitted,
    read_certificate,
)
from ringrift_cluster.security.trust import revocation_list_path


def renew_certificates(
    call: CliContext, machines: Machines, hosts: Sequence[str], ca_key: Path | None, days: int
) -> None:
    """Renew the certificates of the named machines, or of all machines. Exit with code 1 if any machine fails."""
    cluster_files = require_own_cluster(call, "`ringrift-node certs renew`")
    authority = read_authority(cluster_files, ca_key)
    if (days_left := read_certificate(authority.cert, dt.datetime.now(dt.UTC)).days_left) < days:
        raise fail(
            f"the CA is valid for only {max(days_left, 0)} more days, but the certificates would be valid for {days};"
            " pass fewer --days, or replace the CA.",
            EXIT_USAGE,
        )
    fleet = latest_inventory(call)
    targets = machines.trusted(named_machines(hosts, fleet) if hosts else managed_machines(fleet))
    if not targets:
        raise fail("no machines are known; name them as NAME=USER@ADDRESS.", EXIT_USAGE)
    revoked, revocations = revoked_serials_in(cluster_files.certs), revocation_list_path(cluster_files.ca)
    shared_files = {REVOCATION_LIST: revocations.read_bytes()} if revocations.exists() else {}

    async def renew(name: str, shell: Shell) -> None:
        installation, files = await shell.ask("inspect"), dict(shared_files)
        if not installation["installed"] and not hosts:
            return
        if installation["installed"] and not trusts_authority(installation["authority"], authority.cert):
            raise MachineFailed(f"the node does not trust {cluster_files.ca}, so its files were not changed")
        if installation["has_certificate"]:
            # The role and hosts come from the operator's copy, because a machine must not choose its own.
            old = _issued_certificate(cluster_files, name)
            if int(old.serial, 16) in revoked and not hosts:
                raise MachineFailed(
                    f"its certificate is revoked; to renew it anyway, run `ringrift-node fleet renew-certs {name}`"
                )
            node_hosts = tuple(host for host in old.hosts if host not in LOOPBACK_HOSTS)
            issue_node_certificate(cluster_files.certs, name, old.voter, node_hosts, days, authority)
            pair = read_key_pair(cluster_files.certs, name)
            files |= {"tls_key": pair.key, "tls_cert": pair.cert}
        is_running = (await shell.ask("certificates", files))["running"]
        text = f"renewed for {days} days" if "tls_cert" in files else "has no certificate"
        text += "; revocation list copied" * bool(shared_files)
        text += "" if is_running else "; the node is stopped, so run `ringrift-node fleet start`"
        machines.report(name, text, renewed="tls_cert" in files, running=is_running)

    succeeded = machines.run(targets, renew)
    renew_browser_certificate(cluster_files, authority, as_json=machines.as_json)
    if len(succeeded) < len(targets):
        raise Exit(EXIT_REFUSED)


def trusts_authority(bundle: str, certificate: bytes) -> bool:
    """Check whether a node's CA file contains one of the CA certificates in `certificate`."""
    blocks = "".join(certificate.decode(errors="replace").split()).split("-----")
    return any(len(block) > 100 and block in "".join(bundle.split()) for block in blocks)


def _issued_certificate(cluster_files: OwnCluster, node: str) -> CertificateInfo:
    """Read the operator's copy of a node's certificate. Raises MachineFailed."""
    path = certificate_and_key_paths(cluster_files.certs, node)[0]
    try:
        certificate = read_certificate(path.read_bytes(), dt.datetime.now(dt.UTC))
        if certificate.node_id != node:
            raise CertificateError("it is not this node's certificate")
    except (OSError, CertificateError) as error:
        raise MachineFailed(
            f"cannot use {path} ({file_error(error)}); create it with `ringrift-node certs issue {node}`"
        ) from error
    return certificate


def renew_browser_certificate(cluster_files: OwnCluster, authority: KeyPair, *, as_json: bool) -> None:
    """Write the CA certificate for browsers, and report whether browsers have to import it again."""
    previous = b""
    with suppress(OSError):
        previous = cluster_files.browser_ca.read_bytes()
    written = write_browser_certificate(cluster_files.certs, authority)
    try:
        new_hosts = hosts_not_permitted(previous, written.hosts)
    except CertificateError:
        new_hosts = written.hosts
    advice = (
        f"it now covers {' '.join(new_hosts)}, so import it into your browser again"
        if new_hosts
        else "the copy in your browser remains valid"
    )
    print_result({"browser_ca": written.file, "new_hosts": new_hosts}, f"renewed {written.file}; {advice}", as_json)
