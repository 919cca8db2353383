"""A node's artifact store, and file transfers between nodes and buckets."""
