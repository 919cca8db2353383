"""Reads, saves and distributes the list of voters, whose entries have the format of `--cluster`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from ringrift_cluster.client import Client
from ringrift_cluster.client.defaults import SavedClusterDirectory
from ringrift_cluster.config.members import Member, SettingsError, parse_member, parse_voter_list
from ringrift_cluster.extensions.ssh_fleet.machines import NamedMachine
from ringrift_cluster.extensions.ssh_fleet.runner import MachineRunner
from ringrift_cluster.fleet.certificate_files import write_files
from ringrift_cluster.fleet.inventory import format_voter_entry
from ringrift_cluster.fleet.on_machine import read_optional_text


def split_voter_entries(text: str) -> tuple[str, ...]:
    """Split the value of `--cluster` at commas and whitespace."""
    return tuple(entry for entry in re.split(r"[,\s]+", text) if entry)


def format_member_entry(member: Member) -> str:
    return f"{member.id}={member.address}/{member.raft_port}"


def fetch_voter_entries(client: Client) -> tuple[str, ...]:
    """Return the entries of the current voters. A node that is still being added has no Raft address yet."""
    rows = [row for row in client.voters().voters if row.raft_address]
    return tuple(format_voter_entry(row.node_id, row.address, row.raft_address) for row in rows)


def parse_configured_voters(installations: Iterable[Mapping[str, Any]]) -> list[Member]:
    """Return the valid entries in the voter lists of inspected installations."""
    entries = dict.fromkeys(entry for installation in installations for entry in installation["cluster"])
    members = []
    for entry in entries:
        try:
            members.append(parse_member(entry))
        except SettingsError:
            continue  # The node cannot start with this entry, so it has never used the address.
    return members


def read_saved_voter_entries(cluster_files: SavedClusterDirectory | None) -> tuple[str, ...]:
    return tuple(read_optional_text(cluster_files.voter_list_path).split()) if cluster_files else ()


def save_voter_list(cluster_files: SavedClusterDirectory, voters: Sequence[str]) -> None:
    """Save the voter list and the addresses that commands connect to."""
    members = parse_voter_list(tuple(voters))
    write_files((cluster_files.voter_list_path, "\n".join(map(format_member_entry, members)).encode(), 0o600))
    cluster_files.save_api_addresses(f"https://{member.address}" for member in members)


def distribute_voter_list(runner: MachineRunner, targets: Sequence[NamedMachine], voters: Sequence[str]) -> None:
    """Write the voter list to the node configuration on each machine."""
    advice = "; its voter list is outdated until you run `ringrift-node fleet install {name}`"
    runner.broadcast_request(targets, "set_voters", advice, voters=list(voters))
