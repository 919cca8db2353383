"""Programs that run outside the queue: trial runs, showing games and playing against a model."""
