"""GPU discovery and health."""
