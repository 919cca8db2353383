"""The artifacts of this node: replication, eviction and the object store."""
