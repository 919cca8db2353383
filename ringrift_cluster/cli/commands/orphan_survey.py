"""Collects the orphans of all nodes and buckets, and turns them into commands that register them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set
from dataclasses import dataclass, field

from msgspec import UNSET, Struct
from msgspec.structs import asdict, replace

from executors.storage.metadata import ArtifactMetadata, OrphanedCopy
from ringrift_cluster.client import Client, ClientError
from statemachine import generated_ids
from statemachine.commands.orphans import Origin, RegisterOrphan, RegisterOrphan2, RegisterOrphan3
from statemachine.schema.artifacts import STORE, TRAINING_STATE, Artifact
from statemachine.schema.models import ModelStatus
from statemachine.schema.peers import SSH, PeerStatus

#: The order in which a model passes through its statuses between two promotions.
_LIFECYCLE = (ModelStatus.CANDIDATE, ModelStatus.REJECTED, ModelStatus.CHAMPION, ModelStatus.FORMER)


class OrphanedFile(Struct, frozen=True):
    """An orphan with all of its copies."""

    digest: str
    size_bytes: int
    modified_ms: int
    holders: tuple[str, ...]
    metadata: ArtifactMetadata
    file_format: str = ""

    @property
    def kind(self) -> str:
        """The kind of the file; empty if it has no metadata."""
        return self.metadata.artifact.kind if self.metadata.artifact else ""

    @property
    def config(self) -> str:
        """The game config. For a model promoted from a branch, this differs from the config of its artifact."""
        record = self.metadata.model or self.metadata.artifact
        return record.config if record else ""


@dataclass
class OrphanSurveyResult:
    #: Sorted oldest first.
    files: list[OrphanedFile] = field(default_factory=list)
    #: Maps each holder (a node or bucket) to the node that manages it.
    nodes: dict[str, str] = field(default_factory=dict)
    #: Maps each holder that could not be examined to the reason.
    skipped: dict[str, str] = field(default_factory=dict)
    #: Maps each bucket that another cluster owns to that cluster's ID.
    unclaimed: dict[str, str] = field(default_factory=dict)


def survey_orphans(client: Client, only_holder: str = "") -> OrphanSurveyResult:
    """Query every node and bucket, or only one of them."""
    result = OrphanSurveyResult()
    candidates: dict[str, list[str]] = {}
    for peer in client.peers().peers:
        if peer.role == SSH:
            continue
        buckets = [label for label in peer.facts.labels if label.startswith(STORE)]
        for holder in (peer.peer, *buckets):
            live_nodes = candidates.setdefault(holder, [])
            if peer.status is not PeerStatus.DEAD:
                live_nodes.append(peer.peer)
    copies: dict[str, dict[str, OrphanedCopy]] = {}
    for holder, nodes in sorted(candidates.items()):
        if only_holder in ("", holder):
            for orphan in _list_orphans_on_node_or_bucket(client, holder, sorted(nodes), result):
                copies.setdefault(orphan.digest, {})[holder] = orphan
    result.files = sorted(map(merge_orphan_copies, copies.values()), key=_age_sort_key)
    return result


def _list_orphans_on_node_or_bucket(
    client: Client, holder: str, nodes: Sequence[str], result: OrphanSurveyResult
) -> list[OrphanedCopy]:
    """List a holder's orphans through the first of `nodes` that manages it, and record that node or the failure."""
    reason = "no live node manages it" if holder.startswith(STORE) else "the node is down"
    for node in nodes:
        try:
            page = client.orphans(node, holder=holder)
            orphans = list(page.orphans)
            while page.next:
                page = client.orphans(node, holder=holder, after=page.next)
                orphans += page.orphans
        except ClientError as error:
            reason = str(error)
            continue
        if page.examined:
            result.nodes[holder] = node
            if page.other_owner:
                result.unclaimed[holder] = page.other_owner
            return orphans
        reason = f"its files have not been examined yet; see `ringrift-node artifacts status` on {node}"
    result.skipped[holder] = reason
    return []


def merge_orphan_copies(copies: dict[str, OrphanedCopy]) -> OrphanedFile:
    """Combine the copies of a file, given by holder. A holder that was offline may have outdated metadata."""

    def recency(copy: OrphanedCopy) -> tuple[bool, int, int, int]:
        model = copy.metadata.model
        progress = (model.promoted_at_ms, _LIFECYCLE.index(model.status)) if model else (0, 0)
        return (copy.metadata.artifact is not None, *progress, copy.size_bytes)

    best = max(copies.values(), key=recency)
    size_bytes = best.metadata.artifact.size_bytes if best.metadata.artifact else best.size_bytes
    modified_ms = min(copy.modified_ms for copy in copies.values())
    return OrphanedFile(best.digest, size_bytes, modified_ms, tuple(sorted(copies)), best.metadata, best.file_format)


def _age_sort_key(file: OrphanedFile) -> tuple[int, int, str]:
    artifact = file.metadata.artifact
    return (artifact.seq if artifact else 0, file.modified_ms, file.digest)


def select_files_to_register(files: Iterable[OrphanedFile]) -> list[OrphanedFile]:
    """Return the files that `register` selects by default, oldest first."""
    kinds = ("model", "games", TRAINING_STATE)
    return sorted((file for file in files if file.kind in kinds and file.config), key=_age_sort_key)


def build_registration_commands(files: Sequence[OrphanedFile]) -> list[RegisterOrphan]:
    """Build the commands for files with metadata. Only the latest champion of each config keeps that status."""
    commands: list[RegisterOrphan] = []
    digests = {file.digest for file in files}
    champions: dict[str, tuple[int, str]] = {}
    for file in files:
        artifact, model = file.metadata.artifact, file.metadata.model
        if artifact is None:
            continue
        command = RegisterOrphan(
            digest=file.digest,
            size_bytes=file.size_bytes,
            artifact_kind=artifact.kind,
            holders=file.holders,
            config=file.config,
            name=artifact.name,
            counts=artifact.counts,
            parent=artifact.parent,
            version=artifact.version or "",
            derivation=file.metadata.derivation,
        )
        if model is not None:
            command = replace(command, status=model.status, generation=model.generation, kept=bool(model.kept))
            if model.status is ModelStatus.CHAMPION:
                champions[file.config] = max(champions.get(file.config, (0, "")), (model.promoted_at_ms, file.digest))
        command = RegisterOrphan2(**asdict(command), origin=_build_orphan_provenance(artifact, file.metadata, digests))
        if artifact.origin:
            command = RegisterOrphan3(**asdict(command), row_origin=artifact.origin)
        commands.append(command)
    for position, command in enumerate(commands):
        if command.status is ModelStatus.CHAMPION and champions[command.config][1] != command.digest:
            commands[position] = replace(command, status=ModelStatus.FORMER)
    return commands


def _build_orphan_provenance(artifact: Artifact, metadata: ArtifactMetadata, found_digests: Set[str]) -> Origin:
    origin = Origin(artifact.seq, generated_ids.read_original_job(artifact))
    if (model := metadata.model) is None:
        return origin
    state_bytes = None if metadata.state_bytes is UNSET or model.state in found_digests else metadata.state_bytes
    return replace(origin, seq=model.seq, state=model.state or None, missing_state_bytes=state_bytes)
