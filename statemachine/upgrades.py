"""Raises the feature level, and stores the facts that the earlier levels did not record."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.accounting import price_shares, prices
from statemachine.champions.periods import store_inferred_periods
from statemachine.cluster import secrets, tokens
from statemachine.cluster.control import nodes_below_feature_level
from statemachine.commands.cluster import RaiseFeatureLevel, UpgradeOldCluster
from statemachine.errors import Code, Refused
from statemachine.feature_levels import (
    CHAMPION_PERIODS,
    DIVIDED_PRICES,
    PRICE_HISTORY,
    REAL_TIME_COSTS,
    REGISTRATION_DEADLINES,
    TRAINING_LINES,
    VOTER_SECRETS,
)
from statemachine.models.line_storage import store_inferred_lines
from statemachine.nodes.rental_hours import move_rent_to_real_hours
from statemachine.schema.cluster import OldClusterUpgrade
from statemachine.schema.peers import PeerStatus
from statemachine.transitions import handles
from statemachine.txn import Txn

#: Maximum number of nodes listed in an error message.
MAX_NAMED = 10
#: A cluster at this level or above keeps running during an upgrade, so all its nodes must support a new level first.
_ROLLING_UPGRADE_FROM = 8
#: The rules that need the existing rows in another form, in the order in which their conversions run.
_CONVERSIONS = (
    (PRICE_HISTORY, prices.initialize_price_histories),
    (REGISTRATION_DEADLINES, tokens.set_expiry_on_unused_ephemeral_tokens),
    (CHAMPION_PERIODS, store_inferred_periods),
    (TRAINING_LINES, store_inferred_lines),
    (VOTER_SECRETS, secrets.conceal_stored_values),
    (REAL_TIME_COSTS, move_rent_to_real_hours),
    (DIVIDED_PRICES, price_shares.open_shares_of_live_jobs),
)


@handles(RaiseFeatureLevel)
def raise_feature_level(txn: Txn, cmd: RaiseFeatureLevel) -> int:
    cluster = txn.cluster
    if cmd.level < cluster.feature_level:
        raise Refused(
            Code.ILLEGAL_TRANSITION,
            f"cannot lower the feature level from {cluster.feature_level} to {cmd.level}",
        )
    outdated = nodes_below_feature_level(txn.state, cmd.level)
    if outdated:
        names = ", ".join(
            f"{row.peer!r} (release {row.facts.release or 'unknown'}, level {row.facts.feature_level})"
            for row in outdated[:MAX_NAMED]
        )
        more = f" and {len(outdated) - MAX_NAMED} more" if len(outdated) > MAX_NAMED else ""
        raise Refused(
            Code.CONFLICT, f"feature level {cmd.level} is not supported by {names}{more}; upgrade or remove them first"
        )
    if cmd.level != cluster.feature_level:
        _enter_level(txn, cmd.level)
    return cmd.level


@handles(UpgradeOldCluster)
def upgrade_old_cluster(txn: Txn, cmd: UpgradeOldCluster) -> int:
    cluster = txn.cluster
    # Stored logs replay this limit, so it must not follow MINIMUM_FEATURE_LEVEL.
    if cluster.feature_level >= min(cmd.level - 1, _ROLLING_UPGRADE_FROM):
        raise Refused(
            Code.ILLEGAL_TRANSITION,
            f"the cluster is at feature level {cluster.feature_level} and needs no upgrade to reach level {cmd.level};"
            " use `ringrift-node cluster feature-level`",
        )
    txn.upgrades.put(str(cluster.feature_level), OldClusterUpgrade(cluster.feature_level, txn.seq, txn.now_ms))
    _enter_level(txn, cmd.level)
    for name, node in sorted(txn.state.peers.items()):
        if node.status is PeerStatus.ALIVE:
            # A node gets no job until it has joined with the new release. If the nodes were declared dead instead, the
            # controllers would abandon the tests and terminate the machines that depend on them.
            txn.peers.change(name, status=PeerStatus.SUSPECT, vouched_at_ms=txn.now_ms)
    return cmd.level


def _enter_level(txn: Txn, level: int) -> None:
    previous_level = txn.cluster.feature_level
    txn.cluster = replace(txn.cluster, feature_level=level)
    txn.emit("FeatureLevelRaised", "cluster", level=str(level))
    for rule, convert_rows in _CONVERSIONS:
        if previous_level < rule <= level:
            convert_rows(txn)
