"""The node agent: reconciles the jobs that are committed for this node with its local processes."""
