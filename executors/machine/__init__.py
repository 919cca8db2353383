"""The resources of this host, and preemption notices."""
