"""Finds and lists artifacts, in the whole cluster or on one node."""

from __future__ import annotations

import re

from ringrift_cluster.operations.lookups import paginate
from ringrift_cluster.protocol.artifacts import (
    ArtifactFilter,
    ArtifactInfoQuery,
    ArtifactList,
    ArtifactView,
    ManifestList,
    NodeFiles,
)
from ringrift_cluster.protocol.base import Cursor
from ringrift_cluster.protocol.problems import Problem
from statemachine.artifacts import registry as artifact_registry
from statemachine.artifacts.durability import Durability
from statemachine.artifacts.needs import FileNeeds
from statemachine.errors import Code
from statemachine.schema.artifacts import Artifact
from statemachine.state import State
from statemachine.types import HEX
from statemachine.work import availability

#: Minimum length of a digest prefix. With a shorter prefix, a typo could match the wrong artifact.
MIN_DIGITS = 8


def list_artifacts(state: State, query: ArtifactFilter) -> ArtifactList:
    """List artifacts, newest first."""

    def matches_query(artifact: Artifact) -> bool:
        return (
            query.kind in ("", artifact.kind)
            and query.config in ("", artifact.config)
            and (not query.peer or query.peer in artifact.holders)
        )

    artifacts, after = paginate(state.artifacts, query, matches_query)
    return ArtifactList(artifacts, len(state.artifacts), after)


def validate_digest(digest: str) -> str:
    if not re.fullmatch(HEX, digest):
        raise Problem(Code.INVALID, f"invalid digest {digest[:80]!r}: expected 64 lower-case hex digits")
    return digest


def get_artifact_info(state: State, digest: str, query: ArtifactInfoQuery) -> ArtifactView:
    """Get an artifact's metadata, the nodes that store it, and what needs it.

    The first 8 or more digits of the digest are sufficient.
    """
    artifact = _find_artifact_by_prefix(state, digest)
    # Every download starts with this request, and finding the needs reads a whole training window.
    needs = FileNeeds(state).iter_needs(artifact)
    roles = tuple(dict.fromkeys(need.role for need in needs)) if query.needs else None
    missing_copies = Durability(state).count_missing_copies(artifact)
    return ArtifactView(artifact, availability.reachable_holders(state, artifact), roles, missing_copies)


def _find_artifact_by_prefix(state: State, prefix: str) -> Artifact:
    if not re.fullmatch(f"[0-9a-f]{{{MIN_DIGITS},64}}", prefix):
        raise Problem(
            Code.INVALID, f"invalid digest {prefix[:80]!r}: expected {MIN_DIGITS} to 64 lower-case hex digits"
        )
    matches = [prefix] if prefix in state.artifacts else [key for key in state.artifacts if key.startswith(prefix)]
    if not matches:
        raise Problem(Code.NOT_FOUND, f"unknown artifact {prefix}")
    if len(matches) > 1:
        raise Problem(Code.INVALID, f"{prefix!r} matches both {matches[0]} and {matches[1]}; specify the full digest")
    return state.artifacts[matches[0]]


def get_cluster_manifest(state: State, query: Cursor) -> ManifestList:
    """Summarize the artifacts on each node by kind and config.

    The list includes object stores, whose names start with `store:`.
    """
    nodes, after = artifact_registry.list_holder_manifests(state, query.after, query.limit)
    return ManifestList(nodes, len(state.artifacts), after)


def build_file_page(state: State, holder: str, query: Cursor, own_node_id: str) -> NodeFiles:
    """List the artifacts of a node or an object store. The responding node may not have joined the cluster yet."""
    if holder != own_node_id and holder not in state.peers and holder not in state.index.held:
        raise Problem(Code.NOT_FOUND, f"no node {holder!r} is known, and no artifacts are stored under that name")
    artifacts, after = paginate(state.artifacts, query, lambda artifact: holder in artifact.holders)
    entries = [artifact_registry.build_manifest_entry(artifact, holder) for artifact in artifacts]
    return NodeFiles(artifact_registry.build_holder_manifest(state, holder), entries, after)
