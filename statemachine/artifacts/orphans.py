"""Orphans: stored files that came from another cluster and are not registered in this one."""

from __future__ import annotations

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.accounting import usage
from statemachine.artifacts import registry as artifact_registry
from statemachine.commands.artifacts import AddHolder
from statemachine.commands.models import KeepModel, PromoteModel
from statemachine.commands.orphans import RegisterOrphan, ReportOrphans
from statemachine.errors import Code, Refused
from statemachine.models import registry as model_registry
from statemachine.models import reproductions
from statemachine.schema.artifacts import Artifact
from statemachine.schema.models import Model, ModelStatus
from statemachine.state import Txn
from statemachine.types import Evidence

LEVEL = 4
#: Promotion evidence for a stand-in: a former champion that is used because its config has no other champion.
STAND_IN = Evidence(kind="operator", note="former champion of its previous cluster")


def record_orphan_counts(txn: Txn, cmd: ReportOrphans) -> bool:
    """Replace a node's orphan counts."""
    txn.peers.require(cmd.peer)
    txn.peers.change(cmd.peer, orphans={holder: count for holder, count in sorted(cmd.files.items()) if count})
    return True


def register_orphaned_file(txn: Txn, cmd: RegisterOrphan) -> bool:
    """Register an orphan. If the file is already registered, only add its holders and return False."""
    is_new = cmd.digest not in txn.artifacts.rows
    if is_new:
        _add_artifact(txn, cmd)
    for holder in cmd.holders:
        artifact_registry.add_holder(txn, AddHolder(cmd.digest, holder))
    return is_new


def _add_artifact(txn: Txn, cmd: RegisterOrphan) -> None:
    kind = cmd.artifact_kind
    if kind in ("model", "games") and not cmd.config:
        raise Refused(Code.INVALID, f"file {cmd.digest[:12]} of kind {kind} requires a game config")
    # The ID of the job that produced the file is dropped: it may identify a different job in this cluster.
    txn.artifacts.put(
        cmd.digest,
        Artifact(
            digest=cmd.digest,
            size_bytes=cmd.size_bytes,
            kind=kind,
            config=cmd.config,
            seq=txn.next_seq(),
            created_at_ms=txn.now_ms,
            counts=cmd.counts,
            name=cmd.name,
            parent=cmd.parent,
            version=cmd.version or UNSET,
        ),
    )
    txn.emit("ArtifactRegistered", cmd.digest, type=kind, peer=cmd.holders[0])
    if kind == "games":
        totals = usage.config_totals(txn, cmd.config)
        txn.totals.put(cmd.config, replace(totals, games=totals.games + cmd.counts.get("games", 0)))
    elif kind == "model" and cmd.digest not in txn.models.rows:
        _add_model(txn, cmd)


def _add_model(txn: Txn, cmd: RegisterOrphan) -> None:
    """Add a model with the status that it had in its previous cluster.

    An imported champion replaces the current champion only if that is a stand-in or never won a gating match. An
    imported former champion becomes the stand-in for a config without a champion, because the file of the last champion
    may be lost.
    """
    totals = usage.config_totals(txn, cmd.config)
    is_first = not txn.state.index.models.get(cmd.config)
    next_generation = totals.generations + 1
    generation = next_generation if cmd.generation is None else max(cmd.generation, 0 if is_first else next_generation)
    champion = txn.models.get(txn.state.index.champions.get(cmd.config, ""))
    is_vacant = champion is None or champion.evidence == STAND_IN
    is_branch = "." in cmd.config
    stands_in = cmd.status is ModelStatus.FORMER and is_vacant and not is_branch
    status = ModelStatus.CANDIDATE if stands_in or cmd.status is ModelStatus.CHAMPION else cmd.status
    # Champions are ordered by promotion time, and the current one must stay the latest.
    before_champion_ms = max(1, (champion.promoted_at_ms if champion is not None else txn.now_ms) - 1)
    txn.totals.put(cmd.config, replace(totals, generations=max(totals.generations, generation)))
    txn.models.put(
        cmd.digest,
        Model(
            digest=cmd.digest,
            config=cmd.config,
            generation=generation,
            status=status,
            seq=txn.next_seq(),
            created_at_ms=txn.now_ms,
            parent=cmd.parent,
            promoted_at_ms=before_champion_ms if status is ModelStatus.FORMER else 0,
            games_seen=totals.games,
        ),
    )
    if cmd.derivation is not None:
        txn.derivations.put(cmd.digest, replace(cmd.derivation, digest=cmd.digest))
    if cmd.kept:
        reproductions.set_deletion_protection(
            txn, KeepModel(cmd.digest, keep=True, reason="kept in its previous cluster")
        )
    is_replaceable = is_vacant or (champion is not None and model_registry.is_initial_champion(champion))
    if stands_in or (cmd.status is ModelStatus.CHAMPION and is_replaceable and not is_branch):
        evidence = STAND_IN if stands_in else Evidence(kind="operator", note="champion of its previous cluster")
        model_registry.promote(txn, PromoteModel(cmd.config, cmd.digest, champion.digest if champion else "", evidence))
