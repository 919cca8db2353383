"""The artifact registry and the replication plan."""
