"""The metadata that is stored next to each artifact, so that the file stays usable when its cluster is lost."""

from __future__ import annotations

import msgspec
from msgspec import Struct

from statemachine.errors import UNDECODABLE
from statemachine.schema.artifacts import Artifact
from statemachine.schema.models import Derivation, Model

FORMAT = 1
#: the number of leading bytes that `detect_format` needs
HEAD_BYTES = 16
_SIGNATURES = {b"SQLite format 3": "sqlite", b"PK\x03\x04": "zip", b"\x1f\x8b": "gzip", b"\x80": "pickle", b"{": "json"}


class ArtifactMetadata(Struct, frozen=True):
    """A file's records in the cluster that owned it. Files that release 0.3.0 or earlier stored have no `artifact`."""

    #: empty if unknown
    cluster_id: str
    artifact: Artifact | None = None
    model: Model | None = None
    derivation: Derivation | None = None
    format: int = FORMAT


class Orphan(Struct, frozen=True):
    """One copy of a file that another cluster stored and that this cluster does not list."""

    digest: str
    size_bytes: int
    #: wall time of its last use on a node, or of its upload to a bucket
    modified_ms: int
    metadata: ArtifactMetadata
    #: detected from the first bytes, only for files without an `artifact` in their metadata
    file_format: str = ""


def encode(metadata: ArtifactMetadata) -> bytes:
    return msgspec.json.encode(metadata)


def decode(content: bytes) -> ArtifactMetadata:
    """Decode metadata. Corrupt metadata, or that of a later format, belongs to an unknown cluster."""
    try:
        metadata = msgspec.json.decode(content, type=ArtifactMetadata)
    except UNDECODABLE:
        return ArtifactMetadata("")
    return metadata if metadata.format == FORMAT else ArtifactMetadata("")


def detect_format(head: bytes) -> str:
    """Identify a file format from its first bytes; return an empty string if it is not recognized."""
    return next((name for signature, name in _SIGNATURES.items() if head.startswith(signature)), "")
