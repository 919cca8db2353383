"""A listing of a bucket, and the rule for which of its files belong to the current cluster."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple


class BucketObject(NamedTuple):
    size_bytes: int
    modified_ms: int
    age_s: float


@dataclass(frozen=True, slots=True)
class BucketContents:
    #: the current cluster
    cluster_id: str
    #: the cluster that owns the prefix
    owner: str
    #: The owner took the prefix over from another cluster, so files without metadata are not its own.
    inherited: bool
    #: by digest
    files: dict[str, BucketObject] = field(default_factory=dict)
    #: by digest, then by the ID of the cluster that wrote it
    metadata: dict[str, dict[str, BucketObject]] = field(default_factory=dict)

    def is_described(self, digest: str) -> bool:
        """Return whether the current cluster has stored metadata for a file."""
        return self.cluster_id in self.metadata.get(digest, ())

    def is_own(self, digest: str) -> bool:
        """Return whether a file was stored or registered under the current cluster ID."""
        if digest in self.metadata:
            return self.is_described(digest)
        return self.owner == self.cluster_id and not self.inherited

    def metadata_without_file(self, min_age_s: float) -> list[str]:
        """Return the digests that have no file, and only metadata of at least this age."""
        return [
            digest
            for digest, objects in self.metadata.items()
            if digest not in self.files and all(entry.age_s >= min_age_s for entry in objects.values())
        ]
