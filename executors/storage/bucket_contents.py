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
    #: The ID of the current cluster.
    cluster_id: str
    #: The ID of the cluster that owns the bucket prefix.
    owner: str
    #: Whether the owner took the prefix over from another cluster. If so, it does not own files that lack metadata.
    inherited: bool
    #: The stored files, keyed by digest.
    files: dict[str, BucketObject] = field(default_factory=dict)
    #: The metadata objects, keyed by file digest and then by the ID of the cluster that wrote them.
    metadata: dict[str, dict[str, BucketObject]] = field(default_factory=dict)

    def has_metadata_from_this_cluster(self, digest: str) -> bool:
        """Return whether the current cluster has stored metadata for a file."""
        return self.cluster_id in self.metadata.get(digest, ())

    def belongs_to_this_cluster(self, digest: str) -> bool:
        """Return whether a file was stored or registered under the current cluster ID."""
        if digest in self.metadata:
            return self.has_metadata_from_this_cluster(digest)
        return self.owner == self.cluster_id and not self.inherited

    def find_metadata_without_file(self, min_age_s: float) -> list[str]:
        """Return the digests whose file is missing and whose metadata objects are all at least `min_age_s` old."""
        return [
            digest
            for digest, objects in self.metadata.items()
            if digest not in self.files and all(entry.age_s >= min_age_s for entry in objects.values())
        ]
