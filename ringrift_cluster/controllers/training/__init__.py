"""The training pipeline: self-play, the training window, training, validation, promotion and rollback."""
