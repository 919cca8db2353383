"""The registry of artifacts (content-addressed files) and their holders, which are the nodes with a verified copy."""

from __future__ import annotations

from bisect import bisect_right

from msgspec import UNSET
from msgspec.structs import replace

from statemachine.accounting import usage
from statemachine.artifacts import checkpoint_needs
from statemachine.artifacts.durability import (
    Durability,
    configured_copies,
    count_copies,
    find_nodes_unheard_since_restore,
    storage_nodes,
)
from statemachine.artifacts.needs import refuse_deletion_if_in_use
from statemachine.artifacts.second_copies import SecondCopies
from statemachine.cluster import tombstones
from statemachine.commands.artifacts import (
    AddGames,
    AddHolder,
    DropHolder,
    ForgetArtifact,
    QueueGames,
    RegisterArtifact,
    ReleaseHolder,
    ReportCorruptCopy,
    RequestSync,
)
from statemachine.commands.origins import Purpose
from statemachine.errors import Code, Refused
from statemachine.feature_levels import (
    CODE_VERSIONS,
    DEVIATING_GAMES,
    DUPLICATE_GAME_COUNTS,
    GAME_RECORDS,
    IMPORT_QUEUES,
    IMPORTED_GAME_COUNTS,
    OLD_FILES,
    OLD_UNPROMOTED_MODELS,
    RELEASE_AFTER_RESTORE,
    RELEASE_REQUIRES_REMAINING_COPY,
    STAGES_AFTER_TRAINING,
    TRAINING_STATES,
)
from statemachine.models import lineage
from statemachine.models import registry as model_registry
from statemachine.origins import get_artifact_origin, has_purpose
from statemachine.query_results import File, Manifest, Share
from statemachine.schema.artifacts import (
    DEDUCTED_GAMES,
    DUPLICATE_GAMES,
    HEURISTIC,
    RECORDS,
    STORE,
    TRAINING_STATE,
    UNTRAINED_GAMES,
    Artifact,
)
from statemachine.schema.jobs import Job
from statemachine.schema.peers import PeerStatus
from statemachine.schema.work import Work
from statemachine.state import State
from statemachine.transitions import handles
from statemachine.txn import Txn
from statemachine.types import Output
from statemachine.work import chains, checkpoints, project_versions


def register_output(txn: Txn, output: Output, work: Work, job: Job) -> None:
    """Register an output of a completed job, with the job's node as its holder."""
    model = chains.find_originating_training_item(txn.state, work).spec.model
    kind = _choose_artifact_kind_for_output(txn, output, work)
    existing = txn.artifacts.get(output.digest)
    is_candidate = kind == "model" and (not work.reproduces or work.reproduces.candidate)
    if existing is not None and is_candidate and _is_intermediate_output(txn, existing):
        # A stage has passed on its input unchanged. The file must now be replicated and retained like a model.
        txn.artifacts.delete(output.digest)
        existing = replace(existing, job=job.job, fence=job.fence, name=output.path, parent=model)
        existing = replace(existing, kind=kind, config=work.spec.config, seq=txn.next_seq(), origin=work.origin)
        txn.artifacts.put(output.digest, existing)
    if existing is not None:
        _record_verified_copy(txn, existing, job.peer)
        _add_duplicate_games_to_file(txn, output, work, job)
        if _is_upload_of_external_worker(txn, existing, work, job):
            txn.artifacts.change(output.digest, job=job.job, fence=job.fence)  # Without a job, it would never expire.
    else:
        version = project_versions.job_code_version(txn.state, job) if txn.cluster.supports(CODE_VERSIONS) else ""
        txn.artifacts.put(
            output.digest,
            Artifact(
                digest=output.digest,
                size_bytes=output.size_bytes,
                kind=kind,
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
                origin=work.origin,
            ),
        )
    _record_node_of_games(txn, txn.artifacts.require(output.digest), job)
    if is_candidate:
        _register_model(txn, output.digest, work, job)


def _record_node_of_games(txn: Txn, file: Artifact, job: Job) -> None:
    """Store the node with the file, because the job's row expires much earlier."""
    if file.kind in ("games", RECORDS) and file.job == job.job and txn.cluster.supports(DEVIATING_GAMES):
        txn.artifacts.change(file.digest, origin=replace(get_artifact_origin(file), node=job.peer))


def _add_duplicate_games_to_file(txn: Txn, output: Output, work: Work, job: Job) -> None:
    """Count the games of an output that is identical to an earlier one, so that a download can account for them."""
    file = txn.artifacts.require(output.digest)
    games = output.counts.get("games", 0)
    # An external worker uploads its files before reporting them, so those artifacts have no job ID.
    is_duplicate = games > 0 and bool(file.job) and file.config == work.spec.config
    if is_duplicate and txn.cluster.supports(DUPLICATE_GAME_COUNTS):
        is_deducted = work.spec.work_type == "selfplay" and file.job != job.job
        names = (DUPLICATE_GAMES, DEDUCTED_GAMES) if is_deducted else (DUPLICATE_GAMES,)
        txn.artifacts.change(
            file.digest, counts=file.counts | {name: file.counts.get(name, 0) + games for name in names}
        )


def _is_upload_of_external_worker(txn: Txn, file: Artifact, work: Work, job: Job) -> bool:
    """Return whether an external worker has uploaded these games or this model during its job, before its report."""
    if not job.claim or file.job or file.config != work.spec.config or file.created_at_ms < job.granted_at_ms:
        return False
    if file.kind == "model":
        return txn.cluster.supports(OLD_UNPROMOTED_MODELS)
    return file.kind == "games" and work.spec.work_type == "selfplay" and txn.cluster.supports(OLD_FILES)


def _is_intermediate_output(txn: Txn, file: Artifact) -> bool:
    """Return whether a file is a job's output of a kind that has no meaning to the cluster, such as `weights`."""
    has_own_rules = file.kind in ("model", "games", HEURISTIC, TRAINING_STATE, checkpoints.KIND)
    return txn.cluster.supports(STAGES_AFTER_TRAINING) and bool(file.job) and not has_own_rules


def _register_model(txn: Txn, digest: str, work: Work, job: Job) -> None:
    """Register a job's model as a candidate, with the lineage and the state of the job that trained it."""
    training = chains.find_originating_training_item(txn.state, work)
    training_job = job if training is work else txn.jobs.get(training.job)
    if training_job is None:  # Only a user's item can name a training item that has no job.
        training, training_job = work, job
    spec = training.spec
    model_registry.register_candidate(
        txn, digest, work.spec.config, work=spec.work, initial=spec.work_type == "initial", parent=spec.model
    )
    lineage.record_lineage(txn, digest, training, training_job)
    states = [output.digest for output in training_job.outputs if output.kind == TRAINING_STATE]
    if states and txn.cluster.supports(TRAINING_STATES) and txn.models.require(digest).config == spec.config:
        txn.models.change(digest, state=states[0])


def _choose_artifact_kind_for_output(txn: Txn, output: Output, work: Work) -> str:
    """Return the kind under which an output is stored.

    Evaluation games are records, which are never trained on. A model that a later stage converts is not a candidate.
    """
    if output.kind == "model" and chains.has_later_stage(txn.state, work):
        return "weights"
    if output.kind == "games" and work.spec.work_type == "evaluation" and txn.cluster.supports(GAME_RECORDS):
        return RECORDS
    return output.kind


@handles(RegisterArtifact)
def register_external_file(txn: Txn, cmd: RegisterArtifact, *, initial: bool = False) -> bool:
    """Register a file that was not produced by a job of this cluster. A model becomes a candidate of its config."""
    tombstones.refuse_file_of_deleted_config(txn.state, cmd.config)
    existing = txn.artifacts.get(cmd.digest)
    if existing is not None:
        # The upload would only add a holder to a row that is about to be deleted.
        tombstones.refuse_config_being_purged(txn.state, existing.config)
    if cmd.artifact_kind == "model":
        config = cmd.config or (existing.config if existing is not None else "")
        if not config:
            raise Refused(Code.INVALID, f"model {cmd.digest[:12]} has no game config; specify the config that it plays")
        if existing is not None and existing.kind != "model":
            raise Refused(
                Code.CONFLICT, f"artifact {cmd.digest} is already registered as {existing.kind}, not as a model"
            )
        model_registry.register_candidate(txn, cmd.digest, config, initial=initial)
    if existing is not None:
        if existing.size_bytes != cmd.size_bytes:
            raise Refused(
                Code.CONFLICT,
                f"artifact {cmd.digest} is registered with {existing.size_bytes} bytes, not {cmd.size_bytes}",
            )
        _record_verified_copy(txn, existing, cmd.peer)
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
            origin=txn.build_origin(Purpose.IMPORT),
        ),
    )
    txn.emit("ArtifactRegistered", cmd.digest, type=cmd.artifact_kind, peer=cmd.peer)
    return True


@handles(AddGames)
def add_imported_games_to_total(txn: Txn, cmd: AddGames) -> bool:
    """Add a file's games to its config's total, even if the file was uploaded earlier.

    Return False if the games have already been counted.
    """
    existing = txn.artifacts.get(cmd.digest)
    if existing is not None and (existing.kind, existing.config) != ("games", cmd.config):
        registered_as = f"{existing.kind} of {existing.config}" if existing.config else existing.kind
        raise Refused(
            Code.CONFLICT,
            f"artifact {cmd.digest} is already registered as {registered_as}, not as games of {cmd.config}",
        )
    register_external_file(txn, RegisterArtifact(cmd.digest, cmd.size_bytes, "games", cmd.config, cmd.peer))
    artifact = txn.artifacts.require(cmd.digest)
    if artifact.counts.get("games"):
        return False
    txn.artifacts.change(cmd.digest, counts={**artifact.counts, "games": cmd.games}, name=artifact.name or cmd.name)
    totals = usage.config_totals(txn, cmd.config)
    if txn.cluster.supports(IMPORTED_GAME_COUNTS):
        totals = replace(totals, imported_games=(totals.imported_games or 0) + cmd.games)
    txn.totals.put(cmd.config, replace(totals, games=totals.games + cmd.games))
    return True


@handles(QueueGames)
def queue_imported_games(txn: Txn, cmd: QueueGames) -> bool:
    is_new = add_imported_games_to_total(txn, cmd)
    if is_new:
        txn.artifacts.change(
            cmd.digest, counts={**txn.artifacts.require(cmd.digest).counts, UNTRAINED_GAMES: cmd.games}
        )
    return is_new


def mark_imports_as_trained(txn: Txn, training: Work) -> None:
    """Take the files that a completed stage of the pipeline's training has read out of its config's queue."""
    key = training.spec.config
    has_queue = txn.cluster.supports(IMPORT_QUEUES) and (key, True) in txn.state.index.queued_imports
    if not has_queue or not has_purpose(training, Purpose.TRAINING):
        return
    for digest in training.reads:
        file = txn.artifacts.get(digest)
        if file is not None and file.config == key and file.awaits_training:
            txn.artifacts.change(digest, counts={**file.counts, UNTRAINED_GAMES: 0})


@handles(AddHolder)
def add_holder(txn: Txn, cmd: AddHolder) -> bool:
    return _record_verified_copy(txn, txn.artifacts.require(cmd.digest), cmd.peer)


@handles(DropHolder)
def record_lost_copy(txn: Txn, cmd: DropHolder) -> bool:
    row = txn.artifacts.require(cmd.digest)
    if cmd.peer not in row.holders:
        return False
    remove_holder(txn, row, cmd.peer)
    return True


@handles(ReleaseHolder)
def permit_holder_to_delete_copy(txn: Txn, cmd: ReleaseHolder) -> bool:
    """Remove a holder so that it can delete its copy. Refuse if the copy is the last one or is still required."""
    artifact = txn.artifacts.require(cmd.digest)
    if cmd.peer not in artifact.holders:
        return False
    state = txn.state
    durability = Durability(state)
    other_holders = durability.remaining
    if not txn.cluster.supports(RELEASE_REQUIRES_REMAINING_COPY):
        live_nodes = (peer for peer in state.peers.values() if peer.status is PeerStatus.ALIVE)
        other_holders = {peer.peer for peer in live_nodes if not peer.draining} | durability.object_stores
    if txn.cluster.supports(RELEASE_AFTER_RESTORE):
        other_holders = other_holders - find_nodes_unheard_since_restore(state)
    other_holders = other_holders - {cmd.peer}
    if not count_copies(artifact, other_holders):
        raise Refused(Code.CONFLICT, f"cannot release {cmd.digest}: {cmd.peer} has the last valid copy on a live node")
    durable = count_copies(artifact, other_holders & durability.storage)
    required = configured_copies(state, artifact.kind)
    if cmd.peer in storage_nodes(state) and durable < required:
        raise Refused(
            Code.CONFLICT,
            f"cannot release {cmd.digest} from {cmd.peer}: only {durable} of {required} required copies "
            "would remain on storage nodes",
        )
    if SecondCopies(state).must_keep_copy(artifact, cmd.peer):
        raise Refused(
            Code.CONFLICT,
            f"cannot release {cmd.digest} from {cmd.peer}: training depends on the file, and fewer than 2 copies "
            "would remain on permanent machines",
        )
    remove_holder(txn, artifact, cmd.peer)
    return True


@handles(ReportCorruptCopy)
def mark_copy_suspect(txn: Txn, cmd: ReportCorruptCopy) -> bool:
    """Mark a copy as suspect until its holder verifies it. Return False if the copy is already suspect or is gone."""
    row = txn.artifacts.require(cmd.digest)
    if cmd.holder not in row.holders or cmd.holder in row.doubted:
        return False
    txn.artifacts.change(cmd.digest, doubted=tuple(sorted((*row.doubted, cmd.holder))))
    txn.emit("ArtifactDoubted", cmd.digest, holder=cmd.holder, by=cmd.by)
    return True


@handles(RequestSync)
def request_replication_check(txn: Txn, cmd: RequestSync) -> int:
    txn.cluster = replace(txn.cluster, syncs=txn.cluster.syncs + 1)
    txn.emit("SyncRequested", "cluster", reason=cmd.reason)
    return txn.cluster.syncs


@handles(ForgetArtifact)
def delete_artifact_record(txn: Txn, cmd: ForgetArtifact) -> bool:
    """Delete a file's record. Refuse if a retained model or an unfinished work item needs the file."""
    row = txn.artifacts.get(cmd.digest)
    if row is None:
        return False
    refuse_deletion_if_in_use(txn.state, row, readers=txn.state.index.readers.get(cmd.digest, 0))
    txn.artifacts.delete(cmd.digest)
    txn.emit("ArtifactForgotten", cmd.digest, reason=cmd.reason)
    return True


def remove_holder(txn: Txn, row: Artifact, peer: str) -> None:
    """Remove a node from the holders of a file."""
    txn.artifacts.change(
        row.digest,
        holders=tuple(h for h in row.holders if h != peer),
        doubted=tuple(h for h in row.doubted if h != peer),
    )


def _record_verified_copy(txn: Txn, row: Artifact, peer: str) -> bool:
    """Record a copy that its node has just verified. Return False if nothing changed."""
    if peer in row.holders and peer not in row.doubted:
        return False
    txn.artifacts.change(
        row.digest,
        holders=tuple(sorted({*row.holders, peer})),
        doubted=tuple(h for h in row.doubted if h != peer),
    )
    checkpoint_needs.prune_checkpoints(txn, row)
    return True


def list_holder_manifests(state: State, after: str, limit: int) -> tuple[list[Manifest], str]:
    """Return a page of manifests, sorted by holder and including every node, and the next cursor ("" at the end)."""
    names = sorted(state.peers.keys() | state.index.held.keys())
    start = bisect_right(names, after) if after else 0
    page = names[start : start + limit]
    next_cursor = page[-1] if start + limit < len(names) else ""
    return [build_holder_manifest(state, name) for name in page], next_cursor


def build_holder_manifest(state: State, name: str) -> Manifest:
    peer = state.peers.get(name)
    held = state.index.held.get(name, {})
    shares = tuple(Share(kind, config, *counted) for (kind, config), counted in sorted(held.items()))
    if peer is not None:
        status = str(peer.status)
    elif name.startswith(STORE):
        status = "store"
    else:
        status = "unknown"
    return Manifest(
        node_id=name,
        status=status,
        files=sum(share.files for share in shares),
        size_bytes=sum(share.size_bytes for share in shares),
        quota_bytes=peer.facts.store_bytes if peer is not None else 0,
        doubted=sum(name in state.artifacts[digest].doubted for digest in state.index.doubted),
        shares=shares,
    )


def build_manifest_entry(row: Artifact, holder: str) -> File:
    board, _, seats = row.config.partition(".")[0].rpartition("_")
    players = seats.removesuffix("p")
    is_player_count = players.isascii() and players.isdigit() and len(players) < 4
    return File(
        path=row.name or row.digest,
        hash=row.digest,
        size=row.size_bytes,
        type=row.kind,
        config=row.config,
        board=board,
        players=int(players) if is_player_count else 0,
        game_count=row.counts.get("games", 0),
        created_at_ms=row.created_at_ms,
        doubted=holder in row.doubted,
    )
