"""The history of each config's champions."""
