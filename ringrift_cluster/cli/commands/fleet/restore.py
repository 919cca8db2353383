"""The `fleet restore` command, which rebuilds a cluster from a backup over SSH."""

from __future__ import annotations

import asyncio
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from click.exceptions import Exit

from executors.drivers.ssh.login import resolve_host_name
from ringrift_cluster.cli.commands.backup_input import VerifiedBackup
from ringrift_cluster.cli.commands.certs import make_authority_files, write_files
from ringrift_cluster.cli.commands.fleet.certificates import renew_browser_certificate, trusts_authority
from ringrift_cluster.cli.commands.fleet.create import AUTHORITY, AUTHORITY_DAYS, create_operator_token
from ringrift_cluster.cli.commands.fleet.install import (
    JoinTokens,
    NamedMachine,
    install_all,
    is_token_rejected,
    print_result,
    progress_printer,
    read_setting_files,
    record_in_inventory,
    voter_addresses,
)
from ringrift_cluster.cli.commands.fleet.machines import (
    MAX_PARALLEL,
    Machines,
    configured_voters,
    managed_machines,
    named_machines,
    read_authority,
)
from ringrift_cluster.cli.commands.fleet.saved_inventory import read_inventory, write_inventory
from ringrift_cluster.cli.commands.fleet.voters import VoterInstaller, distribute_voter_list, save_voters, voter_entry
from ringrift_cluster.cli.core.context import EXIT_INTERRUPTED, EXIT_REFUSED, EXIT_USAGE, CliContext, fail
from ringrift_cluster.cli.render.format import format_byte_size
from ringrift_cluster.cli.render.output import print_text
from ringrift_cluster.client import Client
from ringrift_cluster.client.defaults import OwnCluster, why_elsewhere
from ringrift_cluster.config.members import DEFAULT_PORT, Member, SettingsError, format_host_port, parse_member
from ringrift_cluster.fleet import inventory
from ringrift_cluster.fleet.founding import founding_voters
from ringrift_cluster.fleet.install import InstallResult, InstallSpec, wait_ready
from ringrift_cluster.fleet.maintenance import responding_voters
from ringrift_cluster.fleet.on_machine import read_optional_text
from ringrift_cluster.fleet.ssh import MachineFailed, Shell, ssh_target
from ringrift_cluster.protocol.fleet import Fleet
from ringrift_cluster.security.secret_text import generate_secret

#: A backup is uploaded in parts of this size, which limits the memory use on both machines.
PART_BYTES = 64 * 1024 * 1024
#: How long requests to the restored cluster are retried.
RETRY_S = 60.0


@dataclass(frozen=True)
class RestorePlan:
    """The machines of a restore, after all checks have passed."""

    #: The new voters and their addresses. The backup is restored on the first.
    voters: list[tuple[NamedMachine, Member]]
    #: The other reachable machines that have a node of this cluster.
    followers: list[NamedMachine]
    #: The response to `inspect` of each reachable machine.
    installations: Mapping[str, Any]
    #: Machines that are unreachable or have no node of this cluster.
    absent: list[str]
    #: The old voters among the unreachable machines.
    unchecked_voters: list[str]
    #: The old and new voters that have a root token. A follower's claim to have one must not give it access to the
    #: token, or let it choose the token.
    root_token_holders: list[NamedMachine]


def restore_cluster(
    machines: Machines,
    backup: VerifiedBackup,
    hosts: Sequence[str],
    *,
    cluster: str,
    replace_logs: bool,
    ca_key: Path | None,
    spec: InstallSpec,
) -> None:
    """Restore a backup and reconnect the nodes. Exit with code 1 if the restore is refused or a node fails."""
    cluster_files = OwnCluster.here()
    plan = plan_restore(machines, cluster_files, backup, hosts, cluster, spec.settings, replace_logs=replace_logs)
    if spec.keeps_release:
        _require_recent_releases(plan)
    if not cluster_files.ca.exists() and ca_key is None:
        cluster_files.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        make_authority_files(cluster_files.certs, AUTHORITY, AUTHORITY_DAYS)
        print_text(f"created a new CA, because {cluster_files.ca} does not exist", err=True)
    authority = read_authority(cluster_files, ca_key)
    installer = VoterInstaller(machines, cluster_files, authority, _root_token(machines, cluster_files, plan), spec)
    first_result = _restore_first_voter(installer, plan, backup)
    (first, member), *others = plan.voters
    save_voters(cluster_files, [voter_entry(member)])
    # The commands that complete the restore. `fleet restore` cannot be repeated, because a voter is running now.
    remaining = {
        **{target.name: _add_voter_command(target, member) for target, member in others},
        **{target.name: f"ringrift-node fleet install {target.as_argument()}" for target in plan.followers},
    }
    call = CliContext(cluster_files.addresses(), token=installer.root_token)
    try:
        with call.connect(retry_s=RETRY_S) as client:
            if not (token := read_optional_text(cluster_files.token)) or is_token_rejected(call, token):
                create_operator_token(client, cluster_files)
            record_in_inventory(client, [first], {first.name: first_result}, keep_folder=bool(machines.access.root))
            for target, member in others:
                try:
                    installer.add(client, target, member)
                    del remaining[target.name]
                except MachineFailed as error:
                    machines.report_error(target.name, error)
            voters = voter_addresses(client)
            for name in _reconnect_followers(call, client, installer, plan, voters):
                del remaining[name]
            write_inventory(cluster_files, client.fleet())
            cluster_id = client.status().cluster_id
        save_voters(cluster_files, voters)
        distribute_voter_list(machines, [target for target, _ in plan.voters if target.name not in remaining], voters)
        renew_browser_certificate(cluster_files, authority, as_json=machines.as_json)
    except KeyboardInterrupt:
        raise Exit(EXIT_INTERRUPTED) from None
    finally:
        if remaining:
            print_text("\n    ".join([f"{first.name} is restored; to finish, run:", *remaining.values()]), err=True)
    _print_summary(plan, cluster_id, [parse_member(voter).id for voter in voters], as_json=machines.as_json)
    if remaining:
        raise Exit(EXIT_REFUSED)


def _require_recent_releases(plan: RestorePlan) -> None:
    """Exit with an error if a node would start with a release that deletes the files that are newer than the backup."""
    names = [*(target.name for target, _ in plan.voters), *(target.name for target in plan.followers)]
    if outdated := [name for name in names if re.match(r"0\.[0-3]\.", plan.installations[name]["release"])]:
        raise fail(
            f"a release before 0.4.0 is installed on {', '.join(outdated)}, and would delete the models and games that"
            " are newer than the backup; pass a newer release with --to. Nothing was changed.",
            EXIT_REFUSED,
        )


def _add_voter_command(target: NamedMachine, member: Member) -> str:
    options = ("--address", member.host, "--set", f"port={member.port}", "--set", f"raft_port={member.raft_port}")
    return f"ringrift-node fleet add-voter {target.as_argument()} {shlex.join(options)}"


def plan_restore(
    machines: Machines,
    cluster_files: OwnCluster,
    backup: VerifiedBackup,
    hosts: Sequence[str],
    cluster: str,
    settings: Mapping[str, Any],
    *,
    replace_logs: bool,
) -> RestorePlan:
    """Choose the machines and check that no part of the old cluster is in the way. Nothing is changed."""
    contents = backup.contents
    for missing in contents.manifest.missing if contents.manifest else ():
        print_text(f"warning: the backup lacks {missing}: {missing.error}", err=True)
    if contents.manifest is None:
        print_text("this backup has no models and no code; they must come from surviving nodes or a bucket", err=True)
    state, saved = contents.machine.state, read_inventory(cluster_files)
    # The saved inventory also has the machines that were added or moved after the backup.
    views = {view.name: view for view in (*inventory.fleet(state).machines, *saved.machines)}
    fleet = Fleet(list(views.values()), [])
    recent = read_optional_text(cluster_files.voters).split()
    old_voters = [parse_member(entry) for entry in (*inventory.format_voter_entries(state.voters), *recent)]
    latest_voters = [view.name for view in saved.machines if view.votes] or [v.node for v in state.voters.voters]
    targets = named_machines(hosts or latest_voters, fleet)
    members = _new_voters(machines, targets, fleet, old_voters, cluster, settings)
    names = [target.name for target in targets]
    everyone = machines.trusted([*targets, *(other for other in managed_machines(fleet) if other.name not in names)])
    targets = everyone[: len(targets)]
    installations = machines.ask(everyone, "inspect")
    ca = cluster_files.ca.read_bytes() if cluster_files.ca.exists() else b""

    def is_foreign(name: str) -> bool:
        """Check whether a node belongs to another cluster. Without the CA, the voter list has to identify it."""
        installation = installations[name]
        if ca:
            return installation["installed"] and not trusts_authority(installation["authority"], ca)
        return installation["installed"] and not {*configured_voters([installation])} & {*old_voters, *members.values()}

    ours = [target for target in everyone if target.name in installations and not is_foreign(target.name)]
    installed = [target for target in ours if installations[target.name]["installed"]]
    _require_old_cluster_down(machines, cluster_files, old_voters, installed, installations)
    for name in names:
        if name not in installations:
            raise fail(
                f"{name} is unreachable; name the machines of the new voters, as in `ringrift-node fleet restore FILE "
                "NAME=USER@ADDRESS`. Nothing was changed.",
                EXIT_REFUSED,
            )
        if is_foreign(name):
            raise fail(
                f"{installations[name]['folder']} on {name} contains a node of another cluster; choose another machine"
                " or --dir. Nothing was changed.",
                EXIT_REFUSED,
            )
    if (logs := [target.name for target in ours if installations[target.name]["has_raft_log"]]) and not replace_logs:
        raise fail(
            f"a Raft log exists on {', '.join(logs)} and may be newer than the backup; try `ringrift-node fleet start`"
            " or `ringrift-node raft recover` first, or pass --replace-logs to move it aside. Nothing was changed.",
            EXIT_REFUSED,
        )
    followers = [target for target in installed if target.name not in names]
    present = {*names, *(target.name for target in followers)}
    voter_names = {*names, *(voter.id for voter in old_voters)}
    return RestorePlan(
        voters=[(target, members[target.name]) for target in targets],
        followers=followers,
        installations=installations,
        absent=[target.name for target in everyone if target.name not in present],
        unchecked_voters=sorted(
            {
                voter.id
                for voter in old_voters
                if voter.id in latest_voters
                and (voter.id not in installations or members.get(voter.id, voter).host != voter.host)
            }
        ),
        root_token_holders=[
            target for target in ours if target.name in voter_names and installations[target.name]["has_root_token"]
        ],
    )


def _new_voters(
    machines: Machines,
    targets: Sequence[NamedMachine],
    fleet: Fleet,
    old_voters: Sequence[Member],
    cluster: str,
    settings: Mapping[str, Any],
) -> dict[str, Member]:
    """Choose the addresses of the new voters. A voter on its old machine keeps its address."""
    old_by_name = {voter.id: voter for voter in old_voters}
    old_machines = {view.name: view.machine for view in fleet.machines}
    entries = []
    try:
        for target in targets:
            old = old_by_name.get(target.name) or old_voters[-1]
            stays = old.id == target.name and old.id in old_machines and target.is_at(old_machines[old.id])
            host = old.host if stays else resolve_host_name(ssh_target(target.machine, machines.access))
            port = settings.get("port") or old.port
            raft_port = settings.get("raft_port") or (old.raft_port if port == old.port else port + 1)
            entries.append(voter_entry(Member(target.name, host, port, raft_port)))
        listed = tuple(filter(None, re.split(r"[,\s]+", cluster))) or tuple(entries)
        voters = founding_voters({target.name: "" for target in targets}, listed, {})
    except (SettingsError, ValueError) as error:
        raise fail(f"{str(error).rstrip('.')}.", EXIT_USAGE) from error
    return {member.id: member for member in map(parse_member, voters)}


def _require_old_cluster_down(
    machines: Machines,
    cluster_files: OwnCluster,
    old_voters: Sequence[Member],
    installed: Sequence[NamedMachine],
    installations: Mapping[str, Any],
) -> None:
    """Exit with an error if an old voter runs, or responds to this machine or to any machine of the cluster."""
    reports = {target.name: installations[target.name] for target in installed}
    names = {(voter.host, voter.port): voter.id for voter in (*configured_voters(reports.values()), *old_voters)}
    for url in map(urlsplit, filter(None, cluster_files.addresses().split(","))):
        names.setdefault((url.hostname or "", url.port or DEFAULT_PORT), "a voter")
    running = [name for name, report in reports.items() if report["running"] and report["has_raft_log"]]
    if not running:
        addresses = list(names)
        responding = responding_voters(addresses) or [
            (host, port)
            for response in machines.ask(installed, "probe", addresses=addresses).values()
            for host, port in response["responding"]
        ]
        running = [f"{names[address]} at {format_host_port(*address)}" for address in dict.fromkeys(responding)]
    if running:
        raise fail(
            f"old voters are still running: {', '.join(running)}. A restore would create a second cluster. Stop them "
            "with `ringrift-node fleet stop NAME`, or keep the cluster and use `ringrift-node fleet replace-voter`. "
            "Nothing was changed.",
            EXIT_REFUSED,
        )


def _root_token(machines: Machines, cluster_files: OwnCluster, plan: RestorePlan) -> str:
    """Return the operator's root token or that of an old voter. If none is left, create one; no backup contains it."""
    if token := read_optional_text(cluster_files.root_token):
        return token
    for response in machines.ask(plan.root_token_holders, "root_token").values():
        if response["token"]:
            return str(response["token"])
    token = generate_secret()
    write_files((cluster_files.root_token, token.encode(), 0o600))
    print_text(f"created a new root token in {cluster_files.root_token}", err=True)
    return token


def _restore_first_voter(installer: VoterInstaller, plan: RestorePlan, backup: VerifiedBackup) -> InstallResult:
    """Restore the backup on the first voter, stop the other nodes, and start that voter. Exit on failure."""
    machines, (first, member) = installer.machines, plan.voters[0]
    not_restored = "the backup was not restored; fix the error above and run this command again."
    try:
        result = installer.install(first, member, [voter_entry(member)], start=False)
    except MachineFailed as error:
        raise fail(f"{first.name}: {error}; the backup was not restored.", EXIT_REFUSED) from error

    async def restore(name: str, shell: Shell) -> Any:
        size = backup.path.stat().st_size
        with backup.path.open("rb") as file:
            for offset in range(0, size, PART_BYTES):
                if offset:
                    progress_printer(name)(f"uploaded {format_byte_size(offset)} of {format_byte_size(size)}")
                await shell.ask("upload", {"part": file.read(PART_BYTES)}, offset=offset, size=size)
        return await shell.ask("restore", release=result.release, voter=voter_entry(member))

    if not (stopped := machines.run([first], restore)):
        raise fail(not_restored, EXIT_REFUSED)
    others = [*(target for target, _ in plan.voters[1:]), *plan.followers]
    stopped |= machines.ask(others, "stop", archive_log=True)
    for name, response in stopped.items():
        if response["archive"]:
            machines.report(name, f"moved its Raft log to {response['archive']}", **response)
    if any(plan.installations[target.name]["has_raft_log"] for target in others if target.name not in stopped):
        raise fail("an old Raft log is still in place; run this command again with --replace-logs.", EXIT_REFUSED)

    async def start(name: str, shell: Shell) -> None:
        await shell.ask("switch", release=result.release, restart=True)
        await wait_ready(shell, installer.spec.ready_s, progress_printer(name))

    if not machines.run([first], start):
        raise fail(
            f"the restored voter is not ready; fix the error above, run `ringrift-node fleet stop "
            f"{first.as_argument()}`, and run this command again with --replace-logs.",
            EXIT_REFUSED,
        )
    machines.report(first.name, f"restored {backup.name}", restored=backup.name)
    return result


def _reconnect_followers(
    call: CliContext, client: Client, installer: VoterInstaller, plan: RestorePlan, voters: tuple[str, ...]
) -> list[str]:
    """Start the followers with the new voter list and valid tokens. Return those that are ready."""
    machines, orders = installer.machines, {}
    for target in plan.followers:
        installation = plan.installations[target.name]
        files = read_setting_files([], target.name, installer.cluster_files.ca)
        if target in plan.root_token_holders:
            files["auth_token_file"] = installer.root_token.encode()
        settings = {"node_id": installation["node_id"]}
        orders[target.name] = replace(installer.spec, cluster=voters, extras="", settings=settings, files=files)
    tokens = JoinTokens(call, client, revokes=True)
    installed = asyncio.run(
        install_all(plan.followers, orders, machines.access, MAX_PARALLEL, tokens.issue, as_json=machines.as_json)
    )
    record_in_inventory(client, plan.followers, installed, keep_folder=bool(machines.access.root))
    return list(installed)


def _print_summary(plan: RestorePlan, cluster_id: str, voters: list[str], *, as_json: bool) -> None:
    lines = [f"cluster {cluster_id} is running; voters: {', '.join(voters)}"]
    if plan.absent:
        lines.append(
            f"not reconnected: {', '.join(plan.absent)}; run `ringrift-node fleet install NAME` for a machine that "
            "returns, and `ringrift-node retire NAME` for one that is lost"
        )
    if plan.unchecked_voters:
        lines.append(
            f"! the old voters {', '.join(plan.unchecked_voters)} may still have their Raft logs, and a majority of "
            "the old voters would form the old cluster again; if one returns, run `ringrift-node fleet add-voter NAME` "
            "or `ringrift-node fleet uninstall NAME` at once"
        )
    if warning := why_elsewhere():
        lines.append(f"! {warning}")
    lines.append("run `ringrift-node artifacts orphans` to find models and games that are newer than the backup")
    summary = {"cluster_id": cluster_id, "voters": voters, "absent": plan.absent, "unchecked": plan.unchecked_voters}
    print_result(summary, "\n".join(lines), as_json)
