"""Controls and describes the cluster as a whole."""
