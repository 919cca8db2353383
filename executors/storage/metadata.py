"""The metadata that is stored next to each artifact, so that the file stays usable when its cluster is lost."""

from __future__ import annotations

import msgspec
from msgspec import UNSET, Struct, UnsetType

from statemachine.errors import UNDECODABLE
from statemachine.schema.artifacts import Artifact
from statemachine.schema.models import Derivation, Model

FORMAT = 1
#: The number of leading bytes that `detect_file_format` needs.
HEAD_BYTES = 16
_SIGNATURES = {b"SQLite format 3": "sqlite", b"PK\x03\x04": "zip", b"\x1f\x8b": "gzip", b"\x80": "pickle", b"{": "json"}


class ArtifactMetadata(Struct, frozen=True):
    """The records that a file's owning cluster kept about it. Files from release 0.3.0 or earlier lack `artifact`."""

    #: The ID of the owning cluster, or empty if unknown.
    cluster_id: str
    #: The file's entry in the owning cluster's list of artifacts.
    artifact: Artifact | None = None
    #: The model record, if the file is a model.
    model: Model | None = None
    #: The provenance, if the file is a model.
    derivation: Derivation | None = None
    #: The version of this metadata format.
    format: int = FORMAT
    #: The size of the model's training state, while the cluster lists that state. Release 0.4.0 does not write it.
    state_bytes: int | UnsetType = UNSET


class OrphanedCopy(Struct, frozen=True):
    """One copy of a file that another cluster stored and that this cluster does not list."""

    digest: str
    size_bytes: int
    #: The wall-clock time at which the file was last used on a node, or uploaded to a bucket.
    modified_ms: int
    #: The records that were stored next to the file.
    metadata: ArtifactMetadata
    #: The format detected from the file's first bytes. Set only if the metadata has no `artifact`.
    file_format: str = ""


def encode_artifact_metadata(metadata: ArtifactMetadata) -> bytes:
    return msgspec.json.encode(metadata)


def decode_artifact_metadata(content: bytes) -> ArtifactMetadata:
    """Decode metadata. Metadata that is corrupt or has a newer format is attributed to an unknown cluster."""
    try:
        metadata = msgspec.json.decode(content, type=ArtifactMetadata)
    except UNDECODABLE:
        return ArtifactMetadata("")
    return metadata if metadata.format == FORMAT else ArtifactMetadata("")


def detect_file_format(head: bytes) -> str:
    """Identify a file format from its first bytes; return an empty string if it is not recognized."""
    return next((name for signature, name in _SIGNATURES.items() if head.startswith(signature)), "")
