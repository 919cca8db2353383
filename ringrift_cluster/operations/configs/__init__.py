"""Creates, changes and describes configs."""
