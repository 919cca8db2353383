"""Programs that run outside the work queue: trial runs, game replays and play against a model."""
