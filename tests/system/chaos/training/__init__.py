"""The second scenario of `make test-chaos`: a project with training state, through faults and a restore."""
