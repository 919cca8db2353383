"""Tests with real runtimes: `make test-containers`, `make test-systemd` and `make test-kubernetes`."""
