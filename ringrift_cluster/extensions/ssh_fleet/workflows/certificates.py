"""Renews the certificates of the nodes and the one that browsers import, and reads the CA for other workflows."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path

from executors.text.plurals import format_count
from ringrift_cluster.client import Client, Unavailable, Unreachable
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.errors import describe_read_error
from ringrift_cluster.extensions.ssh_fleet.machines import select_named_or_all_machines
from ringrift_cluster.extensions.ssh_fleet.runner import FleetReporter, MachineRunner
from ringrift_cluster.extensions.ssh_fleet.ssh import MachineFailed, SshMachineConnection
from ringrift_cluster.fleet.certificate_files import (
    get_certificate_and_key_paths,
    issue_node_certificate,
    read_key_pair,
    read_revoked_serials,
    utc_now,
    write_browser_ca_certificate,
)
from ringrift_cluster.fleet.cluster_access import ClusterAccess
from ringrift_cluster.fleet.errors import InvalidFleetInputError, OperationAbortedError
from ringrift_cluster.fleet.on_machine import REVOCATION_LIST
from ringrift_cluster.fleet.saved_inventory import fetch_inventory_or_saved_copy
from ringrift_cluster.protocol.quorum import UP_TO_DATE_STATE, explain_why_stop_is_unsafe, list_voter_states
from ringrift_cluster.security.certs import (
    LOOPBACK_HOSTS,
    CertificateError,
    CertificateInfo,
    KeyPair,
    find_hosts_missing_from_browser_ca,
    load_ca_certificate_and_key,
    read_certificate,
)
from ringrift_cluster.security.trust import revocation_list_path


def require_cluster_directory(cluster: ClusterAccess, alternative: str) -> SavedClusterDirectory:
    """Return the operator's directory for the cluster. Raises InvalidFleetInputError if the cluster has none."""
    if cluster.saved_cluster is None:
        raise InvalidFleetInputError(
            "this command needs the directory that `fleet create` wrote for the cluster (~/.config/ringrift, or "
            f"RINGRIFT_HOME); for another cluster, use {alternative}."
        )
    return cluster.saved_cluster


def read_authority_key_pair(cluster_files: SavedClusterDirectory, key_file: Path | None) -> KeyPair:
    """Read the CA's certificate and key. Raises InvalidFleetInputError if the key is missing or of another CA."""
    path = key_file.expanduser() if key_file else cluster_files.certs_dir / "ca.key"
    try:
        authority = KeyPair(cluster_files.ca_cert_path.read_bytes(), path.read_bytes())
        load_ca_certificate_and_key(authority)
    except (OSError, CertificateError) as error:
        raise InvalidFleetInputError(
            f"cannot issue certificates with {path}: {describe_read_error(error)}; "
            f"pass the key of {cluster_files.ca_cert_path} with --ca-key."
        ) from error
    return authority


def read_ca_and_revocation_list(ca: Path) -> dict[str, bytes]:
    """Read the files with which a node verifies other nodes, keyed by setting name. Raises OSError."""
    return {"tls_ca": ca.expanduser().read_bytes(), **_read_revocation_list_if_present(ca)}


def _read_revocation_list_if_present(ca: Path) -> dict[str, bytes]:
    path = revocation_list_path(ca)
    return {REVOCATION_LIST: path.read_bytes()} if path.exists() else {}


def renew_certificates(
    cluster: ClusterAccess, runner: MachineRunner, hosts: Sequence[str], ca_key: Path | None, days: int, *, force: bool
) -> bool:
    """Renew the certificates of the named machines, or of all machines. Return whether no machine failed."""
    cluster_files = require_cluster_directory(cluster, "`ringrift-node cluster certs renew`")
    authority = read_authority_key_pair(cluster_files, ca_key)
    days_left = read_certificate(authority.cert, utc_now()).days_left
    if days_left < days:
        raise InvalidFleetInputError(
            f"the CA is valid for only {max(days_left, 0)} more days, but the certificates would be valid for {days};"
            " pass fewer --days, or replace the CA."
        )
    fleet, is_current = fetch_inventory_or_saved_copy(cluster)
    targets = select_named_or_all_machines(hosts, fleet)
    runner.validate_forget_host_key_options(targets, fleet if is_current else None)
    targets = runner.confirm_unknown_host_keys(targets)
    reaches_voter = any(view.votes and view.name == target.name for view in fleet.machines for target in targets)
    if is_current and reaches_voter and not force:
        renewed_names = [target.name for target in targets] if hosts else []
        require_quorum_without_revoked_voters(cluster.client, cluster_files, renewed_names)
    revoked_serials = read_revoked_serials(cluster_files.certs_dir)
    revocation_files = _read_revocation_list_if_present(cluster_files.ca_cert_path)

    async def renew_node_certificate(name: str, shell: SshMachineConnection) -> None:
        installation = await shell.send_request("inspect")
        if not installation["installed"] and not hosts:
            return
        if installation["installed"] and not ca_bundle_contains_certificate(installation["authority"], authority.cert):
            raise MachineFailed(f"the node does not trust {cluster_files.ca_cert_path}, so its files were not changed")
        files = dict(revocation_files)
        if installation["has_certificate"]:
            # The role and hosts come from the operator's copy, because a machine must not choose its own.
            old = _read_issued_certificate(cluster_files, name)
            if int(old.serial, 16) in revoked_serials and not hosts:
                raise MachineFailed(
                    f"its certificate is revoked; to renew it anyway, run `ringrift-node fleet renew-certs {name}`"
                )
            node_hosts = tuple(host for host in old.hosts if host not in LOOPBACK_HOSTS)
            issue_node_certificate(cluster_files.certs_dir, name, old.voter, node_hosts, days, authority)
            pair = read_key_pair(cluster_files.certs_dir, name)
            files |= {"tls_key": pair.key, "tls_cert": pair.cert}
        response = await shell.send_request("certificates", files)
        is_renewed = "tls_cert" in files
        text = f"renewed for {format_count(days, 'day')}" if is_renewed else "has no certificate"
        if revocation_files:
            text += "; revocation list copied"
        if not response["running"]:
            text += "; the node is stopped, so run `ringrift-node fleet start`"
        runner.report_machine_result(name, text, renewed=is_renewed, running=response["running"])

    succeeded = runner.run_action(targets, renew_node_certificate)
    renew_browser_certificate(runner.reporter, cluster_files, authority)
    return len(succeeded) == len(targets)


def require_quorum_without_revoked_voters(
    client: Client, cluster_files: SavedClusterDirectory, renewed_names: Collection[str]
) -> None:
    """Abort if a voter that receives the revocation list would disconnect voters that the quorum needs."""
    revoked_serials = read_revoked_serials(cluster_files.certs_dir)
    if not revoked_serials:
        return
    try:
        states = list_voter_states(client.voters())
    except Unreachable, Unavailable:
        return  # The command must be able to repair a cluster that is down.
    revoked_names = []
    for name, state in states.items():
        if state == UP_TO_DATE_STATE and name not in renewed_names:
            with suppress(MachineFailed):  # The operator has no copy of this voter's certificate.
                if int(_read_issued_certificate(cluster_files, name).serial, 16) in revoked_serials:
                    revoked_names.append(name)
    if revoked_names and (obstacle := explain_why_stop_is_unsafe(revoked_names, states)):
        names = " ".join(dict.fromkeys([*revoked_names, *renewed_names]))
        raise OperationAbortedError(
            f"the revocation list would disconnect {', '.join(revoked_names)}, so {obstacle}. Issue new certificates "
            f"with `ringrift-node fleet renew-certs {names}`, or give up the quorum with "
            "`ringrift-node fleet renew-certs --force`. Nothing was changed."
        )


def ca_bundle_contains_certificate(bundle: str, certificate: bytes) -> bool:
    """Check whether a node's CA file contains one of the CA certificates in `certificate`."""
    blocks = "".join(certificate.decode(errors="replace").split()).split("-----")
    return any(len(block) > 100 and block in "".join(bundle.split()) for block in blocks)


def _read_issued_certificate(cluster_files: SavedClusterDirectory, node: str) -> CertificateInfo:
    """Read the operator's copy of a node's certificate. Raises MachineFailed."""
    path, _ = get_certificate_and_key_paths(cluster_files.certs_dir, node)
    try:
        certificate = read_certificate(path.read_bytes(), utc_now())
        if certificate.node_id != node:
            raise CertificateError("it is not this node's certificate")
    except (OSError, CertificateError) as error:
        raise MachineFailed(
            f"cannot use {path} ({describe_read_error(error)}); create it with "
            f"`ringrift-node cluster certs issue {node} --host ADDRESS`, adding --voter for a voter"
        ) from error
    return certificate


def renew_browser_certificate(
    reporter: FleetReporter, cluster_files: SavedClusterDirectory, authority: KeyPair
) -> None:
    """Write the CA certificate for browsers, and report whether browsers have to import it again."""
    previous_certificate = b""
    with suppress(OSError):
        previous_certificate = cluster_files.browser_ca_cert_path.read_bytes()
    certificate = write_browser_ca_certificate(cluster_files.certs_dir, authority)
    try:
        new_hosts = find_hosts_missing_from_browser_ca(previous_certificate, certificate.hosts)
    except CertificateError:
        new_hosts = certificate.hosts
    if new_hosts:
        advice = f"it now covers {' '.join(new_hosts)}, so import it into your browser again"
    else:
        advice = "the copy in your browser remains valid"
    result = {"browser_ca": certificate.file, "new_hosts": new_hosts}
    reporter.report_result(result, f"renewed {certificate.file}; {advice}")
