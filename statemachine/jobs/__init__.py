"""The job life cycle, retries, hang detection, and the quarantine of nodes that fail jobs."""
