"""Deploys a new cluster with certificates and tokens over SSH.

The operator's files are stored in one directory (`SavedClusterDirectory`). They can be regenerated until the first
voter starts. After that, the voter list is fixed, and running the command again performs only the missing steps.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from itertools import count
from typing import Any

import msgspec
from msgspec import structs

from ringrift_cluster.client import Client
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.config.members import Member, parse_voter_list
from ringrift_cluster.extensions.ssh_client.login import resolve_host_name
from ringrift_cluster.extensions.ssh_fleet.founding import build_initial_voter_list
from ringrift_cluster.extensions.ssh_fleet.install import InstallResult, InstallSpec
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.extensions.ssh_fleet.ssh import build_ssh_target
from ringrift_cluster.extensions.ssh_fleet.workflows.install import (
    get_wheel_or_raise,
    install_nodes,
    install_nodes_keeping_quorum,
    record_in_inventory,
)
from ringrift_cluster.extensions.ssh_fleet.workflows.job_check import JobCheck
from ringrift_cluster.extensions.ssh_fleet.workflows.port_check import check_voter_ports
from ringrift_cluster.extensions.ssh_fleet.workflows.voter_lists import read_saved_voter_entries, split_voter_entries
from ringrift_cluster.fleet.certificate_files import (
    AUTHORITY_FILE_STEM,
    VOTER_DAYS,
    create_ca_files,
    get_certificate_and_key_paths,
    issue_node_certificate,
    read_key_pair,
    utc_now,
    write_files,
)
from ringrift_cluster.fleet.errors import InvalidFleetInputError, OperationAbortedError
from ringrift_cluster.fleet.saved_inventory import save_inventory
from ringrift_cluster.fleet.token_files import create_operator_token
from ringrift_cluster.fleet.unfinished_creation import get_unfinished_marker_path
from ringrift_cluster.protocol.fleet import MachineView
from ringrift_cluster.security.certs import create_browser_ca_certificate
from ringrift_cluster.security.secret_text import generate_secret
from ringrift_cluster.security.tls import SELF_ISSUED_CERTIFICATE_FILE


class CreatedCluster(msgspec.Struct, frozen=True):
    """A running cluster, and the information needed to use it."""

    page: str
    browser_ca: str
    token_file: str
    #: The command that adds another machine.
    next: str
    #: Voters that are not installed yet (`missing`), and installed voters that are unreachable (`down`).
    missing: list[str]
    down: list[str]
    #: The data directory of the local run that was carried over, and the configs that are training now.
    carried_over: str = ""
    training: list[str] = []
    #: Whether the jobs of the carried-over run work. Null if the command has not carried over a run.
    jobs: JobCheck | None = None


@dataclass(frozen=True)
class NewClusterPlan:
    """The voters of a new cluster and their configuration."""

    cluster_files: SavedClusterDirectory
    targets: Sequence[NamedMachine]
    #: The voters, in the format of `--cluster`.
    voter_entries: tuple[str, ...]
    settings: Mapping[str, Any]
    extras: str

    @property
    def voters(self) -> list[tuple[NamedMachine, Member]]:
        """Each machine and its entry in the voter list, in the order of `targets`."""
        members = {member.id: member for member in parse_voter_list(self.voter_entries)}
        return [(target, members[target.name]) for target in self.targets]


def plan_new_cluster(
    runner: MachineRunner,
    cluster_files: SavedClusterDirectory,
    targets: Sequence[NamedMachine],
    voter_addresses: str,
    settings: Mapping[str, Any],
    extras: str,
) -> NewClusterPlan:
    """Choose the voter list. `voter_addresses` is the value of `--cluster`. Raises InvalidFleetInputError."""
    runner.reject_unused_forget_host_key_options([target.name for target in targets])
    try:
        hosts = {target.name: resolve_host_name(build_ssh_target(target.machine, runner.access)) for target in targets}
        voter_entries = build_initial_voter_list(hosts, split_voter_entries(voter_addresses), settings)
    except (ValueError, OSError) as error:
        raise InvalidFleetInputError.from_error(error) from error
    return NewClusterPlan(cluster_files, targets, voter_entries, settings, extras)


def _reject_directory_of_other_cluster(cluster_files: SavedClusterDirectory, voter_entries: tuple[str, ...]) -> None:
    """Raise InvalidFleetInputError if the operator's directory already belongs to a cluster with different voters."""
    if (cluster_files.certs_dir / SELF_ISSUED_CERTIFICATE_FILE).exists():
        raise InvalidFleetInputError(
            f"{cluster_files.folder} already belongs to the cluster of a voter on this machine; add machines with"
            " `ringrift-node fleet install`, or set RINGRIFT_HOME to a new directory to create a second cluster."
        )
    try:
        saved_entries = read_saved_voter_entries(cluster_files)
    except OSError as error:
        raise InvalidFleetInputError.from_error(error) from error
    if cluster_files.voter_list_path.exists() and saved_entries != voter_entries:
        raise InvalidFleetInputError(
            f"{cluster_files.folder} already belongs to a cluster with the voters {' '.join(saved_entries)};"
            " specify the same machines to finish creating it, add machines with `ringrift-node fleet install`, or"
            " set RINGRIFT_HOME to a new directory to create a second cluster."
        )


def deploy_new_cluster(
    runner: MachineRunner, plan: NewClusterPlan, connect: Callable[[], AbstractContextManager[Client]]
) -> CreatedCluster:
    """Create a cluster, or finish creating one. `connect` opens a client once the voters run. Raises FleetError."""
    cluster_files = plan.cluster_files
    _reject_directory_of_other_cluster(cluster_files, plan.voter_entries)
    names = [target.name for target in plan.targets]
    inventory: dict[str, MachineView] = {}
    if cluster_files.read_api_addresses():
        with connect() as client:
            inventory = {view.name: view for view in client.fleet().machines}
    existing_names = [name for name in names if name in inventory]
    _reject_reinstalled_voters(runner, existing_names)

    pending = [target for target in plan.targets if target.name not in inventory]
    installed: dict[str, InstallResult] = {}
    if pending:
        pending = runner.confirm_unknown_host_keys(pending)
        installed = _install_voters(runner, plan, pending, connect)
        _require_majority_of_voters_ready(plan, len(existing_names) + len(installed))
        cluster_files.save_api_addresses(f"https://{member.address}" for member in parse_voter_list(plan.voter_entries))
    with connect() as client:
        record_in_inventory(runner, client, pending, installed)
        if not cluster_files.operator_token_path.exists():
            create_operator_token(client, cluster_files)
        missing_names = [target.name for target in pending if target.name not in installed]
        cluster = describe_created_cluster(client, plan, missing_names)
    # A voter that has just been installed may not have answered the leader yet.
    return structs.replace(cluster, down=[name for name in cluster.down if name in existing_names])


def describe_created_cluster(client: Client, plan: NewClusterPlan, missing_names: list[str]) -> CreatedCluster:
    """Save the inventory, and return the information that the operator needs next."""
    cluster_files, fleet = plan.cluster_files, client.fleet()
    save_inventory(cluster_files, fleet)
    users = {view.name: view.machine.user for view in fleet.machines}
    user = next((users[target.name] for target in plan.targets if target.name in users), "")
    return CreatedCluster(
        page=cluster_files.read_api_addresses().partition(",")[0],
        browser_ca=str(cluster_files.browser_ca_cert_path),
        token_file=str(cluster_files.operator_token_path),
        next=_suggest_install_command(user, users, plan.extras),
        missing=missing_names,
        down=[row.node_id for row in client.voters().voters if row.state == "silent"],
    )


def _reject_reinstalled_voters(runner: MachineRunner, existing_names: Sequence[str]) -> None:
    """Refuse to forget the host key of an installed voter, which must be replaced if it has lost its Raft log."""
    for name in existing_names:
        if name in runner.reinstalled_names:
            raise InvalidFleetInputError(
                f"--forget-host-key {name}: this voter is already installed, so `fleet create` does not log in to it;"
                f" to rebuild it, run `ringrift-node fleet replace-voter {name} --forget-host-key {name}`."
            )


def _require_majority_of_voters_ready(plan: NewClusterPlan, ready_count: int) -> None:
    if ready_count > len(plan.targets) // 2:
        return
    member = parse_voter_list(plan.voter_entries)[0]
    raise OperationAbortedError(
        f"only {ready_count} of {len(plan.targets)} voters are ready, which is not a majority. Fix the errors above,"
        f" check that the voters can reach each other on ports {member.port} and {member.raft_port}, and run this"
        " command again."
    )


def _suggest_install_command(user: str, used_names: Collection[str], extras: str) -> str:
    """Return the command that adds a follower."""
    name = next(f"gpu-{number}" for number in count(1) if f"gpu-{number}" not in used_names)
    login = f"{user}@ADDRESS".removeprefix("@")
    extra_option = ["--extra", extras] if extras else []
    return shlex.join(["ringrift-node", "fleet", "install", f"{name}={login}", *extra_option])


def _install_voters(
    runner: MachineRunner,
    plan: NewClusterPlan,
    targets: Sequence[NamedMachine],
    connect: Callable[[], AbstractContextManager[Client]],
) -> dict[str, InstallResult]:
    """Install voters and return those that are ready. A new cluster starts only if every installation succeeds."""
    cluster_files = plan.cluster_files
    is_resuming = cluster_files.voter_list_path.exists()
    if not is_resuming:
        if not cluster_files.read_api_addresses():
            voters = replace(plan, targets=targets).voters
            check_voter_ports(runner, voters, plan.settings, starts_with_first_voter=False)
        create_cluster_credentials(cluster_files, plan.voter_entries)
    wheel = get_wheel_or_raise("")
    specs = {}
    for target in targets:
        files = read_voter_credentials(cluster_files, target.name)
        specs[target.name] = InstallSpec(
            wheel, plan.voter_entries, plan.extras, plan.settings, files, creates_cluster=True
        )
    if cluster_files.read_api_addresses():
        # The cluster is running, and these voters may be part of it although the inventory lacks them.
        with connect() as client:
            return install_nodes_keeping_quorum(runner, client, targets, specs, None, {name: name for name in specs})
    prepared = install_nodes(runner, targets, specs, start=False)
    failed_names = [target.name for target in targets if target.name not in prepared]
    if failed_names and not is_resuming:
        raise OperationAbortedError(
            f"installation failed on {', '.join(failed_names)}, so no nodes were started. Fix the errors above and run"
            " this command again."
        )
    write_files((cluster_files.voter_list_path, "\n".join(plan.voter_entries).encode(), 0o600))
    return install_nodes(runner, [target for target in targets if target.name in prepared], specs)


def create_cluster_credentials(cluster_files: SavedClusterDirectory, voter_entries: tuple[str, ...]) -> None:
    """Create the CA, a certificate for each voter, and the root token. The creation is then unfinished."""
    cluster_files.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    write_files((get_unfinished_marker_path(cluster_files), b"", 0o600))
    if not cluster_files.ca_cert_path.exists():
        create_ca_files(cluster_files.certs_dir)
    if not cluster_files.root_token_path.exists():
        write_files((cluster_files.root_token_path, generate_secret().encode(), 0o600))
    members = parse_voter_list(voter_entries)
    for member in members:
        issue_node_certificate(cluster_files.certs_dir, member.id, True, (member.host,), VOTER_DAYS)
    authority = read_key_pair(cluster_files.certs_dir, AUTHORITY_FILE_STEM)
    browser_certificate = create_browser_ca_certificate(authority, [member.host for member in members], utc_now())
    write_files((cluster_files.browser_ca_cert_path, browser_certificate, 0o644))


def read_voter_credentials(cluster_files: SavedClusterDirectory, node: str) -> dict[str, bytes]:
    """Read the token and TLS files that a voter needs, keyed by setting name."""
    cert, key = get_certificate_and_key_paths(cluster_files.certs_dir, node)
    paths = {
        "auth_token_file": cluster_files.root_token_path,
        "tls_ca": cluster_files.ca_cert_path,
        "tls_cert": cert,
        "tls_key": key,
    }
    return {name: path.read_bytes() for name, path in paths.items()}
