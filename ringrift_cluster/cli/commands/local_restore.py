"""Turns a backup of any cluster into a local run, which has one node and which `train` continues."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from pathlib import Path

from msgspec.structs import replace

from executors.text.plurals import format_count
from ringrift_cluster.config.members import DEFAULT_PORT, Member, parse_member
from ringrift_cluster.config.settings_loader import load_node_settings
from ringrift_cluster.fleet.inventory import PREFIX
from ringrift_cluster.node.local_node import find_folder_of_saved_cluster
from statemachine.commands import Command
from statemachine.commands.artifacts import AddHolder
from statemachine.commands.cluster import ChangeSetting
from statemachine.commands.peers import JoinPeer, LeavePeer, RemovePeer
from statemachine.settings import codec as settings_codec
from statemachine.state import State
from statemachine.types import PeerFacts, VoterInfo

REASON = "the cluster was restored as a local run"


def choose_local_voter_and_directory(data_dir: Path | None) -> tuple[Member, Path]:
    """Return the ID, the ports and the data directory that `train` would give a new local node."""
    settings = load_node_settings({})
    voter = parse_member(f"127.0.0.1:{settings.port or DEFAULT_PORT}")
    return voter, data_dir or settings.data_dir


def uses_autoscaling(state: State) -> bool:
    return state.autoscaling.enabled or state.autoscaling.may_terminate


def build_takeover_commands(state: State, voter: VoterInfo, digests: Sequence[str]) -> list[Command]:
    """Give the restored files to the local node, and remove all other nodes, so that no work waits for them."""
    commands: list[Command] = []
    if voter.node not in state.peers:
        facts = PeerFacts(feature_level=state.cluster.feature_level)
        commands += [JoinPeer(voter.node, 0, "", "voter", voter.url, facts), LeavePeer(voter.node, 0, REASON)]
    commands += [AddHolder(digest, voter.node) for digest in digests if digest in state.artifacts]
    for name, peer in sorted(state.peers.items()):
        commands.append(LeavePeer(name, peer.incarnation, REASON))
        if name != voter.node:
            commands.append(RemovePeer(name, REASON))
    if uses_autoscaling(state):
        # No rented machine could reach a local node, and the existing machines may still serve the original cluster.
        autoscaling = settings_codec.encode(replace(state.autoscaling, enabled=False, dry_run=True))
        commands.append(ChangeSetting("autoscaling", autoscaling, by="cluster restore"))
    # The entry of a rented machine may be the only record that the machine is still billed.
    machine_names = sorted(name for name, machine in state.machines().items() if machine.rented is None)
    return commands + [ChangeSetting(f"{PREFIX}{name}", "", by="cluster restore") for name in machine_names]


def describe_local_run(state: State, data_dir: Path, absent_file_count: int, *, had_autoscaling: bool) -> Iterable[str]:
    """Describe the restored run, and how to continue it."""
    yield f"{data_dir} now contains a local run"
    if absent_file_count:
        yield f"! the run lacks {format_count(absent_file_count, 'file')}, which the backup does not contain"
    if had_autoscaling:
        yield (
            "! the local run neither launches nor terminates machines, because autoscaling has enabled=false and "
            "dry_run=true; `ringrift-node fleet uninstall --all` returns those that the old cluster has rented"
        )
    if folder := find_folder_of_saved_cluster():
        yield f"commands use the cluster that is saved in {folder} until you uninstall it or rename that directory"
    is_default = data_dir == load_node_settings({}).data_dir
    variable = "" if is_default else f"RINGRIFT_DATA_DIR={shlex.quote(str(data_dir))} "
    for config in sorted(state.stored_configs):
        yield f"to continue {config}, run `{variable}ringrift-node train {shlex.quote(config)}`"
