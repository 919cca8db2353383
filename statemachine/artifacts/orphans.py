"""Orphans: stored files that came from another cluster and are not registered in this one."""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.accounting import usage
from statemachine.artifacts import registry as artifact_registry
from statemachine.cluster import tombstones
from statemachine.commands.artifacts import AddHolder
from statemachine.commands.models import KeepModel, PromoteModel
from statemachine.commands.orphans import (
    Origin,
    RegisterOrphan,
    RegisterOrphan2,
    RegisterOrphan3,
    ReportOrphanedStates,
    ReportOrphans,
)
from statemachine.errors import Code, Refused
from statemachine.feature_levels import ORPHAN_ORIGINS, REACHABLE_CHAMPIONS
from statemachine.models import line_recovery, reproductions
from statemachine.models import registry as model_registry
from statemachine.schema.artifacts import RECOVERED, TRAINING_STATE, Artifact
from statemachine.schema.models import Model, ModelStatus
from statemachine.schema.peers import SSH
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import Evidence

#: Promotion evidence for a stand-in: a former champion that is used because its config has no other champion.
STAND_IN = Evidence(kind="operator", note="former champion of its previous cluster")


@handles(ReportOrphans)
def record_orphan_counts(txn: Txn, cmd: ReportOrphans) -> bool:
    """Replace a node's orphan counts."""
    txn.peers.require(cmd.peer)
    txn.peers.change(cmd.peer, orphans={holder: count for holder, count in sorted(cmd.files.items()) if count})
    return True


@handles(ReportOrphanedStates)
def record_orphaned_training_states(txn: Txn, cmd: ReportOrphanedStates) -> bool:
    """Replace the configs whose training waits for a node's orphans, and drop the entries of removed nodes."""
    txn.peers.require(cmd.peer)
    earlier_reports = (txn.cluster.orphaned_states or {}).items()
    reports = {name: configs for name, configs in earlier_reports if name != cmd.peer and name in txn.peers.rows}
    if cmd.configs:
        reports[cmd.peer] = cmd.configs
    txn.cluster = replace(txn.cluster, orphaned_states=dict(sorted(reports.items())) or UNSET)
    return True


def mark_nodes_as_owing_orphan_reports(txn: Txn) -> None:
    """Record that any node may store training states that are newer than the restored cluster state."""
    if txn.cluster.supports(ORPHAN_ORIGINS):
        names = sorted(name for name, peer in txn.peers.rows.items() if peer.role != SSH)
        txn.cluster = replace(txn.cluster, orphaned_states=dict.fromkeys(names, ()) or UNSET)


@handles(RegisterOrphan)
@handles(RegisterOrphan2)
@handles(RegisterOrphan3)
def register_orphaned_file(txn: Txn, cmd: RegisterOrphan) -> bool:
    """Register an orphan. If the file is already registered, only add its holders and return False."""
    is_new = cmd.digest not in txn.artifacts.rows
    if is_new:
        _create_artifact_row_for_orphan(txn, cmd, cmd.origin if isinstance(cmd, RegisterOrphan2) else Origin())
    for holder in cmd.holders:
        artifact_registry.add_holder(txn, AddHolder(cmd.digest, holder))
    return is_new


def _create_artifact_row_for_orphan(txn: Txn, cmd: RegisterOrphan, origin: Origin) -> None:
    tombstones.refuse_orphan_of_deleted_config(txn.state, cmd.digest, cmd.config, origin.seq)
    kind = cmd.artifact_kind
    if kind in ("model", "games") and not cmd.config:
        raise Refused(Code.INVALID, f"file {cmd.digest[:12]} of kind {kind} requires a game config")
    if origin.state and kind != "model":
        raise Refused(Code.INVALID, f"file {cmd.digest[:12]} is of kind {kind}, but only a model has a training state")
    # The job marks these kinds as recovered, not imported. Files of other kinds would expire because their job is gone.
    keeps_job = bool(origin.job) and kind in ("games", "model", TRAINING_STATE)
    txn.artifacts.put(
        cmd.digest,
        Artifact(
            digest=cmd.digest,
            size_bytes=cmd.size_bytes,
            kind=kind,
            config=cmd.config,
            seq=_adopt_original_sequence_number(txn, origin) if kind == TRAINING_STATE else txn.next_seq(),
            created_at_ms=txn.now_ms,
            counts=cmd.counts,
            # A recovered champion is promoted below, for which it needs its holders.
            holders=tuple(sorted(set(cmd.holders))) if txn.cluster.supports(REACHABLE_CHAMPIONS) else (),
            job=RECOVERED + origin.job if keeps_job else "",
            name=cmd.name,
            parent=cmd.parent,
            version=cmd.version or UNSET,
            origin=(cmd.row_origin or UNSET) if isinstance(cmd, RegisterOrphan3) else UNSET,
        ),
    )
    txn.emit("ArtifactRegistered", cmd.digest, type=kind, peer=cmd.holders[0])
    if kind == "games":
        totals = usage.config_totals(txn, cmd.config)
        txn.totals.put(cmd.config, replace(totals, games=totals.games + cmd.counts.get("games", 0)))
    elif kind == "model" and cmd.digest not in txn.models.rows:
        _create_model_row_for_orphan(txn, cmd, origin)
        _register_lost_training_state(txn, cmd.config, origin)
    elif kind == TRAINING_STATE and cmd.config:
        line_recovery.record_recovered_state(txn, txn.artifacts.require(cmd.digest))


def _adopt_original_sequence_number(txn: Txn, origin: Origin) -> int:
    """Return a row's sequence number in its previous cluster, and make all later rows newer.

    Training continues from the newest state, which must not depend on the order in which nodes return.
    """
    txn.seq = max(txn.seq, origin.seq)
    return origin.seq or txn.next_seq()


def _register_lost_training_state(txn: Txn, config: str, origin: Origin) -> None:
    """Register a model's state as lost, so that training does not mistake the config for one that never had a state."""
    digest, size_bytes = origin.state, origin.missing_state_bytes
    if digest and size_bytes is not None and digest not in txn.artifacts.rows:
        seq, job = _adopt_original_sequence_number(txn, origin), RECOVERED + origin.job
        txn.artifacts.put(digest, Artifact(digest, size_bytes, TRAINING_STATE, config, seq, txn.now_ms, job=job))


def _create_model_row_for_orphan(txn: Txn, cmd: RegisterOrphan, origin: Origin) -> None:
    """Add a model with the status that it had in its previous cluster.

    An imported champion replaces the current champion only if that is a stand-in or never won a gating match. An
    imported former champion becomes the stand-in for a config without a champion, because the file of the last champion
    may be lost.
    """
    totals = usage.config_totals(txn, cmd.config)
    is_first = not txn.state.index.models.get(cmd.config)
    next_generation = totals.generations + 1
    if cmd.generation is None:
        generation = next_generation
    else:
        lowest_generation = 0 if is_first else next_generation
        generation = max(cmd.generation, lowest_generation)
    champion = txn.models.get(txn.state.index.champions.get(cmd.config, ""))
    is_vacant = champion is None or champion.evidence == STAND_IN
    is_branch = "." in cmd.config
    stands_in = cmd.status is ModelStatus.FORMER and is_vacant and not is_branch
    status = ModelStatus.CANDIDATE if stands_in or cmd.status is ModelStatus.CHAMPION else cmd.status
    # Champions are ordered by promotion time, and the current one must stay the latest.
    champion_since_ms = champion.promoted_at_ms if champion is not None else txn.now_ms
    before_champion_ms = max(1, champion_since_ms - 1)
    txn.totals.put(cmd.config, replace(totals, generations=max(totals.generations, generation)))
    txn.models.put(
        cmd.digest,
        Model(
            digest=cmd.digest,
            config=cmd.config,
            generation=generation,
            status=status,
            seq=_adopt_original_sequence_number(txn, origin),
            created_at_ms=txn.now_ms,
            parent=cmd.parent,
            promoted_at_ms=before_champion_ms if status is ModelStatus.FORMER else 0,
            games_seen=totals.games,
            state=origin.state or UNSET,
        ),
    )
    if cmd.derivation is not None:
        txn.derivations.put(cmd.digest, replace(cmd.derivation, digest=cmd.digest))
    if cmd.kept:
        reproductions.set_deletion_protection(
            txn, KeepModel(cmd.digest, keep=True, reason="kept in its previous cluster")
        )
    was_champion = stands_in or cmd.status is ModelStatus.CHAMPION
    line_recovery.record_recovered_model(txn, txn.models.require(cmd.digest), was_champion=was_champion)
    is_replaceable = is_vacant or (champion is not None and model_registry.is_initial_champion(champion))
    replaces_champion = cmd.status is ModelStatus.CHAMPION and is_replaceable and not is_branch
    if stands_in or replaces_champion:
        evidence = STAND_IN if stands_in else Evidence(kind="operator", note="champion of its previous cluster")
        model_registry.promote_model(
            txn, PromoteModel(cmd.config, cmd.digest, champion.digest if champion else "", evidence)
        )
