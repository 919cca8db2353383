"""Artifacts: files named by their content, the nodes that hold a verified copy, and what each node holds."""

from __future__ import annotations

from bisect import bisect_right

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.accounting import usage
from statemachine.artifacts import replication
from statemachine.commands.artifacts import (
    AddGames,
    AddHolder,
    DoubtHolder,
    DropHolder,
    ForgetArtifact,
    RegisterArtifact,
    ReleaseHolder,
    RequestSync,
)
from statemachine.errors import Code, Refused
from statemachine.models import lineage
from statemachine.models import registry as model_registry
from statemachine.query_results import File, Manifest, Share
from statemachine.schema.artifacts import STORE, Artifact
from statemachine.schema.jobs import Job
from statemachine.schema.plans import PlanStatus
from statemachine.schema.work import Work
from statemachine.state import State, Txn
from statemachine.types import Output
from statemachine.work import checkpoints, project_versions


def register_output(txn: Txn, output: Output, work: Work, job: Job) -> None:
    """Register an output of a completed job, held by the node that made it."""
    model = work.spec.model
    old = txn.artifacts.get(output.digest)
    if old is not None:
        _add(txn, old, job.peer)
    else:
        version = project_versions.run_by(txn.state, job) if txn.cluster.feature_level >= lineage.LEVEL else ""
        txn.artifacts.put(
            output.digest,
            Artifact(
                digest=output.digest,
                size_bytes=output.size_bytes,
                kind=output.kind,
                config=work.spec.config,
                seq=txn.next_seq(),
                created_at_ms=txn.now_ms,
                counts=output.counts,
                holders=(job.peer,),
                job=job.job,
                fence=job.fence,
                name=output.path,
                parent=model,
                version=version or UNSET,
            ),
        )
    if output.kind == "model" and (not work.reproduces or work.reproduces.candidate):
        spec = work.spec
        initial = spec.work_type == "initial"
        model_registry.register(txn, output.digest, spec.config, work=spec.work, initial=initial, parent=model)
        lineage.record(txn, output.digest, work, job)


def register(txn: Txn, cmd: RegisterArtifact) -> bool:
    """Register a file that no job of this cluster made; one of kind `model` becomes a candidate of its config."""
    old = txn.artifacts.get(cmd.digest)
    if cmd.artifact_kind == "model":
        config = cmd.config or (old.config if old is not None else "")
        if not config:
            raise Refused(Code.INVALID, f"model {cmd.digest[:12]} names no config; say which one it plays")
        if old is not None and old.kind != "model":
            raise Refused(Code.CONFLICT, f"artifact {cmd.digest} is known as {old.kind}, it cannot become a model")
        model_registry.register(txn, cmd.digest, config)
    if old is not None:
        if old.size_bytes != cmd.size_bytes:
            raise Refused(Code.CONFLICT, f"artifact {cmd.digest} is {old.size_bytes} bytes long, not {cmd.size_bytes}")
        _add(txn, old, cmd.peer)
        return False
    txn.artifacts.put(
        cmd.digest,
        Artifact(
            digest=cmd.digest,
            size_bytes=cmd.size_bytes,
            kind=cmd.artifact_kind,
            config=cmd.config,
            seq=txn.next_seq(),
            created_at_ms=txn.now_ms,
            counts=cmd.counts,
            holders=(cmd.peer,),
        ),
    )
    txn.emit("ArtifactRegistered", cmd.digest, type=cmd.artifact_kind, peer=cmd.peer)
    return True


def add_games(txn: Txn, cmd: AddGames) -> bool:
    """Count a file's games as played now; false when they count already. One that was uploaded as a file counts now."""
    old = txn.artifacts.get(cmd.digest)
    if old is not None and (old.kind, old.config) != ("games", cmd.config):
        known = f"{old.kind} of {old.config}" if old.config else old.kind
        raise Refused(
            Code.CONFLICT, f"artifact {cmd.digest} is known as {known}, it cannot become games of {cmd.config}"
        )
    register(txn, RegisterArtifact(cmd.digest, cmd.size_bytes, "games", cmd.config, cmd.peer))
    row = txn.artifacts.require(cmd.digest)
    if row.counts.get("games"):
        return False
    txn.artifacts.change(cmd.digest, counts={**row.counts, "games": cmd.games}, name=row.name or cmd.name)
    totals = usage.totals_of(txn, cmd.config)
    txn.totals.put(cmd.config, replace(totals, games=totals.games + cmd.games))
    return True


def add_holder(txn: Txn, cmd: AddHolder) -> bool:
    return _add(txn, txn.artifacts.require(cmd.digest), cmd.peer)


def drop_holder(txn: Txn, cmd: DropHolder) -> bool:
    row = txn.artifacts.require(cmd.digest)
    if cmd.peer not in row.holders:
        return False
    remove_holder(txn, row, cmd.peer)
    return True


def release_holder(txn: Txn, cmd: ReleaseHolder) -> bool:
    """Remove a holder so that it can delete its copy; refused for the last copy and for one that is needed."""
    row = txn.artifacts.require(cmd.digest)
    if cmd.peer not in row.holders:
        return False
    state = txn.state
    left = [p for p in replication.good_holders(state, row) if p.peer != cmd.peer]
    stored = len(replication.stores_with(row))
    if not left and not stored:
        raise Refused(Code.CONFLICT, f"{cmd.peer} has the last good copy of {cmd.digest} on a live node; it is kept")
    storage = replication.storage_nodes(state)
    durable, wanted = stored + sum(p.peer in storage for p in left), replication.wanted_copies(state, row.kind)
    if cmd.peer in storage and durable < wanted:
        raise Refused(
            Code.CONFLICT,
            f"{cmd.digest} would be on {durable} storage nodes without {cmd.peer}, {wanted} are wanted; it is kept",
        )
    remove_holder(txn, row, cmd.peer)
    return True


def doubt_holder(txn: Txn, cmd: DoubtHolder) -> bool:
    """Do not count a copy until its holder has read it again; false when it is doubted already, or gone."""
    row = txn.artifacts.require(cmd.digest)
    if cmd.holder not in row.holders or cmd.holder in row.doubted:
        return False
    txn.artifacts.change(cmd.digest, doubted=tuple(sorted((*row.doubted, cmd.holder))))
    txn.emit("ArtifactDoubted", cmd.digest, holder=cmd.holder, by=cmd.by)
    return True


def request_sync(txn: Txn, cmd: RequestSync) -> int:
    txn.cluster = replace(txn.cluster, syncs=txn.cluster.syncs + 1)
    txn.emit("SyncRequested", "cluster", reason=cmd.reason)
    return txn.cluster.syncs


def forget(txn: Txn, cmd: ForgetArtifact) -> bool:
    """Drop the row of a file; refused while a model or an open item needs it."""
    row = txn.artifacts.get(cmd.digest)
    if row is None:
        return False
    refuse_needed(txn, row, readers=txn.state.index.readers.get(cmd.digest, 0))
    txn.artifacts.delete(cmd.digest)
    txn.emit("ArtifactForgotten", cmd.digest, reason=cmd.reason)
    return True


def refuse_needed(txn: Txn, row: Artifact, *, readers: int) -> None:
    """Refuse the deletion of a file that is needed. `readers` is the number of open items that read it."""
    digest, model = row.digest, txn.models.get(row.digest)
    if model is not None and all(
        spare.digest != digest for spare in model_registry.deletable_models(txn.state, model.config)
    ):
        raise Refused(Code.CONFLICT, f"artifact {digest} is a model and {model.status}; it is kept")
    if readers:
        raise Refused(Code.CONFLICT, f"artifact {digest} is an input of {readers} open work items")
    if project_versions.is_listed(txn.state, digest):
        raise Refused(Code.CONFLICT, f"artifact {digest} is a version of a project; it is kept")
    if digest in txn.state.index.kept:
        raise Refused(Code.CONFLICT, f"artifact {digest} is needed to make a model again that somebody keeps")


def models_in_plans(state: State) -> frozenset[str]:
    """Return the models and heuristic weights that play in a running tournament or test."""
    running = (row.spec.players for row in state.plans.values() if row.status is PlanStatus.RUNNING)
    return frozenset(model_registry.model_of(player) for players in running for player in players)


def remove_holder(txn: Txn, row: Artifact, peer: str) -> None:
    """Take a peer from the holders of a file."""
    txn.artifacts.change(
        row.digest,
        holders=tuple(h for h in row.holders if h != peer),
        doubted=tuple(h for h in row.doubted if h != peer),
    )


def _add(txn: Txn, row: Artifact, peer: str) -> bool:
    """Count a copy that its peer has just verified; false when nothing is new."""
    if peer in row.holders and peer not in row.doubted:
        return False
    txn.artifacts.change(
        row.digest,
        holders=tuple(sorted({*row.holders, peer})),
        doubted=tuple(h for h in row.doubted if h != peer),
    )
    checkpoints.prune(txn, row)
    return True


def manifests(state: State, after: str, limit: int) -> tuple[list[Manifest], str]:
    """A page of holders by name, every node among them, and the name to continue after (empty at the end)."""
    names = sorted(state.peers.keys() | state.index.held.keys())
    start = bisect_right(names, after) if after else 0
    page = names[start : start + limit]
    return [manifest_of(state, name) for name in page], page[-1] if start + limit < len(names) else ""


def manifest_of(state: State, name: str) -> Manifest:
    peer = state.peers.get(name)
    held = state.index.held.get(name, {})
    shares = tuple(Share(kind, config, *counted) for (kind, config), counted in sorted(held.items()))
    return Manifest(
        node_id=name,
        status=str(peer.status) if peer is not None else "store" if name.startswith(STORE) else "unknown",
        files=sum(share.files for share in shares),
        size_bytes=sum(share.size_bytes for share in shares),
        quota_bytes=peer.facts.store_bytes if peer is not None else 0,
        doubted=sum(name in state.artifacts[digest].doubted for digest in state.index.doubted),
        shares=shares,
    )


def file_of(row: Artifact, holder: str) -> File:
    board, _, seats = row.config.partition(".")[0].rpartition("_")
    players = seats.removesuffix("p")
    return File(
        path=row.name or row.digest,
        hash=row.digest,
        size=row.size_bytes,
        type=row.kind,
        config=row.config,
        board=board,
        players=int(players) if players.isascii() and players.isdigit() and len(players) < 4 else 0,
        game_count=row.counts.get("games", 0),
        created_at_ms=row.created_at_ms,
        doubted=holder in row.doubted,
    )
