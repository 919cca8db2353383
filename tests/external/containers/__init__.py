"""Tests with real runtimes: `make test-containers` and `make test-kubernetes`."""
