"""The second scenario of `make chaos`: a project with training state, through faults and a restore."""
