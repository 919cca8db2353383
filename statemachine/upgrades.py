"""Raises the feature level, and stores the facts that the earlier levels did not record."""

from __future__ import annotations

from msgspec.structs import replace

from statemachine.accounting import prices
from statemachine.champions.periods import store_inferred_periods
from statemachine.cluster import secrets, tokens
from statemachine.cluster.control import nodes_below_feature_level
from statemachine.commands.cluster import RaiseFeatureLevel
from statemachine.errors import Code, Refused
from statemachine.feature_levels import (
    CHAMPION_PERIODS,
    PRICE_HISTORY,
    REGISTRATION_DEADLINES,
    TRAINING_LINES,
    VOTER_SECRETS,
)
from statemachine.models.line_storage import store_inferred_lines
from statemachine.transitions import handles
from statemachine.txn import Txn

#: Maximum number of nodes listed in an error message.
MAX_NAMED = 10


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
        txn.cluster = replace(cluster, feature_level=cmd.level)
        txn.emit("FeatureLevelRaised", "cluster", level=str(cmd.level))
        if cluster.feature_level < PRICE_HISTORY <= cmd.level:
            prices.initialize_price_histories(txn)
        if cluster.feature_level < REGISTRATION_DEADLINES <= cmd.level:
            tokens.set_expiry_on_unused_ephemeral_tokens(txn)
        if cluster.feature_level < CHAMPION_PERIODS <= cmd.level:
            store_inferred_periods(txn)
        if cluster.feature_level < TRAINING_LINES <= cmd.level:
            store_inferred_lines(txn)
        if cluster.feature_level < VOTER_SECRETS <= cmd.level:
            secrets.conceal_stored_values(txn)
    return cmd.level
