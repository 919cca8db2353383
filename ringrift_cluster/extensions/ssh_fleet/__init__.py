"""Creates a cluster over SSH, and installs, updates, restores and removes its nodes."""
