"""Rules that hold across all packages."""
