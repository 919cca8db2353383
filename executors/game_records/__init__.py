"""Game files: import, counting and duplicate detection."""
