"""Builds and validates the initial voter list of a new cluster."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from executors.storage.addresses import is_loopback
from ringrift_cluster.config.members import DEFAULT_PORT, SettingsError, format_host_port, parse_voter_list


def build_initial_voter_list(
    hosts: Mapping[str, str], listed: tuple[str, ...], settings: Mapping[str, Any]
) -> tuple[str, ...]:
    """Return the sorted voter list in the format of `--cluster`. Raises SettingsError.

    `hosts` maps each voter to its host. `listed` gives the addresses that the voters use to reach each other, if those
    differ from `hosts`. `settings` are the node settings that all voters share.
    """
    port = settings.get("port", DEFAULT_PORT)
    raft_port = settings.get("raft_port", port + 1)
    entries = listed or tuple(f"{name}={format_host_port(host, port)}/{raft_port}" for name, host in hosts.items())
    members = parse_voter_list(entries)
    if mismatched := sorted(hosts.keys() ^ {member.id for member in members}):
        raise SettingsError(f"{mismatched[0]} must be listed both as a machine argument and as a voter in --cluster.")
    local = [member.id for member in members if is_loopback(member.host)]
    if 0 < len(local) < len(members):
        raise SettingsError(
            f"{local[0]} has a loopback address, which the other voters cannot reach; specify another address."
        )
    if len(members) % 2 == 0:
        raise SettingsError(
            f"a cluster of {len(members)} voters tolerates no more failures than one of {len(members) - 1}; specify 1,"
            " 3 or 5 machines, and add more later with `ringrift-node fleet install`."
        )
    return tuple(f"{member.id}={member.address}/{member.raft_port}" for member in members)
