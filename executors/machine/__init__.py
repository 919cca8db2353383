"""Host resource discovery and preemption notices."""
