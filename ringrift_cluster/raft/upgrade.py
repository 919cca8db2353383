"""Upgrades a cluster below the minimum feature level, and saves the state before a level is left.

A voter with such a state replicates the Raft log, but serves nothing. The first leader of this release applies the
rest of the old log, and then appends `UpgradeOldCluster`.
"""

from __future__ import annotations

import logging
from contextlib import suppress

import msgspec

from ringrift_cluster.raft.errors import raise_disk_failure
from ringrift_cluster.raft.snapshot_store import rename_snapshot, write_snapshot
from ringrift_cluster.raft.voter_core import VoterCore
from statemachine.commands import unwrap_command
from statemachine.commands.cluster import RaiseFeatureLevel, UpgradeOldCluster
from statemachine.entries import decode_entry
from statemachine.feature_levels import MINIMUM_FEATURE_LEVEL, SUPPORTED_FEATURE_LEVEL
from statemachine.snapshot_format import build_header, freeze_state

log = logging.getLogger(__name__)


def has_upgraded_majority(voter: VoterCore) -> bool:
    """Return whether a majority of the voters is connected and runs a release that can apply the upgrade.

    An older voter acknowledges an entry before it decodes it, so the upgrade could otherwise halt a majority.
    """
    membership = voter.membership
    peers = voter.connected_peers.intersection(membership.other_voters)
    upgraded_count = sum(membership.peer_levels.get(peer, 0) >= SUPPORTED_FEATURE_LEVEL for peer in peers)
    return upgraded_count + 1 >= membership.quorum


def append_upgrade_if_due(voter: VoterCore) -> None:
    """On the leader of a cluster that needs the upgrade, append the upgrade once per term."""
    raft = voter.raft
    # The old log may end with a raise to the minimum level, which makes the upgrade unnecessary.
    has_applied_old_log = voter.journal.term_at(raft.applied) == raft.term
    if has_applied_old_log and voter.upgrade_term != raft.term and has_upgraded_majority(voter):
        voter.upgrade_term = raft.term
        voter.append_command(UpgradeOldCluster(SUPPORTED_FEATURE_LEVEL))


def save_state_if_entry_raises_level(voter: VoterCore, data: bytes) -> None:
    """Write a backup for the previous release before an entry makes the state unreadable to it. Raises DiskFailed.

    This blocks the consensus thread, so that no crash can separate the upgrade from its backup.
    """
    state = voter.machine.state
    level = state.cluster.feature_level
    if level >= SUPPORTED_FEATURE_LEVEL or not state.is_created or not _leaves_level(data, level):
        return
    path = voter.config.data_dir / f"feature-level-{level}.backup"
    draft, frozen = path.with_suffix(".tmp"), freeze_state(voter.machine)
    try:
        draft.touch(mode=0o600)
        write_snapshot(draft, frozen, build_header(frozen, voter.membership.cluster_id, voter.membership.voters))
        rename_snapshot(draft, path)
    except OSError as error:
        with suppress(OSError):
            draft.unlink(missing_ok=True)
        raise_disk_failure(f"saving the state to {path} before the upgrade", path, error)
    finally:
        frozen.release()
    log.info("event=state_saved file=%s feature_level=%d", path, level)


def _leaves_level(data: bytes, level: int) -> bool:
    try:
        commands = map(unwrap_command, decode_entry(data).commands)
    except msgspec.MsgspecError:
        return False  # The state machine halts at this entry, and gives the reason.
    # The raises to lower levels are history, which an old log replays.
    return any(
        isinstance(command, RaiseFeatureLevel | UpgradeOldCluster) and command.level > max(level, MINIMUM_FEATURE_LEVEL)
        for command in commands
    )
