"""Node and job health: heartbeat batches, probes of suspect nodes, hung jobs and quarantine."""
