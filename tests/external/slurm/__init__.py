"""Tests against real Slurm daemons. Run them with `make test-slurm`."""
